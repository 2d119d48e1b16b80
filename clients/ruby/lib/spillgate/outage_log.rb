# frozen_string_literal: true

require_relative "clock"

module Spillgate
  # Reports an outage in a few lines, however many requests it affects.
  class OutageLog
    INTERVAL = 60
    OUTCOMES = { allow: "passed uncounted", deny: "were denied", error: "failed" }.freeze

    def initialize(logger, policy)
      raise ArgumentError, "the logger must respond to warn" unless logger.nil? || logger.respond_to?(:warn)

      @logger = logger
      @outcome = OUTCOMES.fetch(policy)

      @mutex = Mutex.new
      @unreported = 0
      @written_at = Hash.new(-Float::INFINITY)
    end

    def left(address, cause) = write("spillgate is unavailable at #{address}: #{cause}")

    def back(address)
      synchronize do
        report if @unreported.positive?
        write("spillgate is back at #{address}")
      end
    end

    # Counts a check that no node has decided.
    def undecided
      synchronize do
        @unreported += 1
        report if due?(:undecided)
      end
    end

    # Reports a later address that rejects the access token.
    def skipped(address, rejection)
      synchronize do
        next unless due?(address)

        @written_at[address] = Clock.now
        write("#{rejection}; the next address is asked instead")
      end
    end

    private

    # A forked process leaves the earlier requests for its parent to report.
    def synchronize
      @mutex.synchronize do
        @unreported = 0 unless @pid == Process.pid
        @pid = Process.pid
        yield
      end
    end

    def due?(topic) = Clock.now - @written_at[topic] >= INTERVAL

    def report
      write("requests that #{@outcome}, because spillgate did not decide them: #{@unreported}")
      @unreported = 0
      @written_at[:undecided] = Clock.now
    end

    def write(line)
      @logger ? @logger.warn(line) : $stderr.write("#{line}\n") # Kernel#warn is silent under -W0
    rescue StandardError
      nil # a failing log must not fail the request
    end
  end

  private_constant :OutageLog
end
