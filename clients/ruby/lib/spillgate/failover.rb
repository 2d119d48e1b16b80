# frozen_string_literal: true

require_relative "errors"

module Spillgate
  # Sends a request to the first node that takes it.
  class Failover
    # A node may hang up on a request with more bytes, which would look like an outage.
    LARGEST_REQUEST = 1 << 20

    def initialize(nodes, log)
      @nodes = nodes
      @log = log
    end

    # Returns a response with status 200. If the request would pass without one, a provisional decision is the last resort.
    def post(path, body, would_pass:)
      raise Rejected, "the request has #{body.bytesize} bytes, but a node takes at most 1 MiB" if body.bytesize > LARGEST_REQUEST

      first_response(path, body, would_pass)
    end

    private

    def first_response(path, body, would_pass)
      rejection = nil
      causes = []
      without_share = []

      each_candidate do |node|
        response = node.post(path, body, watched: !@nodes.one?)
        return response if response.status == 200

        rejection = "spillgate rejected the request at #{node.name}: #{response.problem}"
        break if response.status != 401 || node == @nodes.first

        @log.skipped(node.name, rejection)
      rescue Failure => e
        causes << "#{node.name}: #{e.message}"
        break without_share.clear if e.may_have_counted?

        without_share << node if would_pass && e.status == 503
      end

      # A wrong access token is no outage, because it must not switch the limits off.
      raise Rejected, rejection if rejection

      provisional_response(without_share, path, body) or
        raise Unavailable, "spillgate is unavailable: #{causes.empty? ? "no node responds" : causes.join("; ")}"
    end

    # Repeats a check at nodes that have not taken it. Returns nil unless one decides.
    def provisional_response(nodes, path, body)
      nodes.each do |node|
        response = node.post("#{path}?gateway", body, watched: false)
        return response if response.status == 200
      rescue Failure => e
        break if e.may_have_counted?
      end
      nil
    end

    # A suspicion may be false, so it changes only the order, and only in favour of a node that responds.
    # Nodes that are down come last. Asking them costs no time, and finds a restarted node before its probe does.
    def each_candidate
      suspects = []
      down = []
      @nodes.each do |node|
        node.leave_if_closing unless node == @nodes.last
        state = node.probed_state
        state = node.confirmed_state if state == :up && suspects.any?
        yield node if state == :up
        suspects << node if state == :suspect
        down << node if state == :down
      end

      (suspects + down).each { |node| yield node unless node.probed_state == :silent }
    end
  end

  private_constant :Failover
end
