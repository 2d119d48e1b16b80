# frozen_string_literal: true

module Spillgate
  # Seconds on the monotonic clock.
  module Clock
    def self.now = Process.clock_gettime(Process::CLOCK_MONOTONIC)
    def self.left_until(deadline) = [deadline - now, 0].max
  end

  private_constant :Clock
end
