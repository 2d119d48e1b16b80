# frozen_string_literal: true

require "rack/attack/version"
require_relative "../errors"

module Spillgate
  module RackAttack
    # The methods of Rack::Attack that the adapter overrides or calls. Nothing would call the override of a method that
    # is gone, so each process would silently count for itself.
    module Internals
      METHODS = {
        Throttle: %i[
          matched_by? name type limit period discriminator_for period_for limit_for
          annotate_request_with_throttle_data annotate_request_with_matched_data
        ],
        Cache: %i[reset_count prefix store]
      }.freeze

      # The error is no LoadError, because programs rescue that for optional gems.
      def self.check
        missing = METHODS.flat_map do |name, methods|
          owner = Rack::Attack.const_defined?(name, false) ? Rack::Attack.const_get(name) : Module.new
          (methods - owner.instance_methods - owner.private_instance_methods).map { |method| "#{name}##{method}" }
        end
        return if missing.empty?

        raise Error, "spillgate does not work with Rack::Attack #{Rack::Attack::VERSION}, which lacks #{missing.join(", ")}. " \
                     "Use Rack::Attack 6.6, or a version of the gem spillgate that knows yours."
      end
    end
  end
end
