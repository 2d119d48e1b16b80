# frozen_string_literal: true

require "json"
require_relative "errors"

module Spillgate
  # What an address has responded.
  class Response
    CLASSES = { allowed: [TrueClass, FalseClass], results: [Array], refunded: [Integer] }.freeze

    attr_reader :status, :headers

    def initialize(address, status, headers, body)
      @address = address
      @status = status
      @headers = headers
      @body = body
      @fields = parse(body)
    end

    # Returns the body's fields. A wrong address can lead to another server, whose 200 must not be read as a decision.
    def fields_with(*names)
      return @fields if names.all? { |name| CLASSES[name].include?(@fields[name].class) }

      raise Rejected, "the response of #{@address} is not spillgate's: #{excerpt}"
    end

    def problem = "status #{status}: #{@fields[:detail] || excerpt}"
    def may_have_counted? = @fields[:taken] != false

    private

    def parse(body)
      fields = JSON.parse(body, symbolize_names: true)
      fields.is_a?(Hash) ? fields : {}
    rescue JSON::ParserError, EncodingError
      {}
    end

    def excerpt = @body.byteslice(0, 200).inspect
  end

  private_constant :Response
end
