# frozen_string_literal: true

require_relative "errors"

module Spillgate
  # Sends a request to the first node that takes it.
  class Failover
    def initialize(nodes, log)
      @nodes = nodes
      @log = log
    end

    # Returns a response with status 200.
    def post(path, body)
      rejection = nil
      cause = "no node responds"

      each_candidate do |node|
        response = node.post(path, body)
        return response if response.status == 200

        rejection = "spillgate rejected the request at #{node.name}: #{response.problem}"
        break if response.status != 401 || node == @nodes.first

        @log.skipped(node.name, rejection)
      rescue Failure => e
        cause = e.message
        break if e.may_have_counted?
      end

      # A wrong access token is no outage, because it must not switch the limits off.
      raise Rejected, rejection if rejection

      raise Unavailable, "spillgate is unavailable: #{cause}"
    end

    private

    # Nodes that are down come last. Asking them costs no time, and finds a restarted node before its probe does.
    def each_candidate
      down = []
      @nodes.each do |node|
        state = node.probed_state
        yield node if state == :up
        down << node if state == :down
      end

      down.each { |node| yield node unless node.probed_state == :silent }
    end
  end

  private_constant :Failover
end
