# frozen_string_literal: true

module Spillgate
  # Seconds on the monotonic clock.
  module Clock
    def self.now = Process.clock_gettime(Process::CLOCK_MONOTONIC)
  end

  private_constant :Clock
end
