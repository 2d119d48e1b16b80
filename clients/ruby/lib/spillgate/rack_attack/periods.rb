# frozen_string_literal: true

module Spillgate
  module RackAttack
    # Says in which windows a computed period counts.
    #
    # A steady period, such as a plan's, has its own count in a window of the :clock, as in Rack::Attack's store.
    # A moving one, such as the time until midnight, would get a new count each second. So all its values share one
    # :expiring window, which begins with the key's first request. A period counts in both until its kind is known.
    class Periods
      MOST_STEADY = 8
      # A moving period can have one value on both sides of a tick.
      STEADY_AFTER = 2

      def initialize
        @mutex = Mutex.new
        @first_seen = {}
      end

      def windows_for(period)
        now = Time.now.to_i

        @mutex.synchronize do
          @first_seen[period] ||= now unless moving?
          next [:expiring] if moving?

          now - @first_seen[period] >= STEADY_AFTER ? [:clock] : %i[clock expiring]
        end
      end

      private

      def moving? = @first_seen.size > MOST_STEADY
    end
  end
end
