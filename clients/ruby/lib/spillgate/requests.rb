# frozen_string_literal: true

require "digest/sha2"

module Spillgate
  # Builds the bodies of requests.
  class Requests
    LONGEST_KEY = 1024
    LONGEST_PREFIX = 128
    DEFINITION_FIELDS = %w[name rate burst algorithm accuracy max_overshoot timezone starts ban].freeze

    def initialize(prefix)
      prefix = utf8(prefix)
      @prefix = fits?(prefix, LONGEST_PREFIX) ? prefix : Digest::SHA256.hexdigest(prefix)
    end

    def body(limit:, key:, cost: nil, plan: nil, priority: nil)
      check_definition(limit) if limit.is_a?(Hash)

      { limit:, key: valid_key(utf8(key)), cost:, plan:, priority: }.compact
    end

    private

    def check_definition(definition)
      unknown = definition.keys.map(&:to_s) - DEFINITION_FIELDS
      raise ArgumentError, "unknown field in a limit's definition: #{unknown.join(", ")}" unless unknown.empty?
    end

    # A hash replaces a key that the node would reject.
    def valid_key(key)
      is_valid = !key.empty? && fits?(key, LONGEST_KEY - @prefix.bytesize)
      @prefix + (is_valid ? key : Digest::SHA256.hexdigest(key))
    end

    def fits?(text, bytes) = text.valid_encoding? && text.bytesize <= bytes
    def utf8(value) = value.to_s.dup.force_encoding(Encoding::UTF_8)
  end

  private_constant :Requests
end
