# frozen_string_literal: true

module Spillgate
  # What a call raises if it has no result.
  class Error < StandardError; end

  # No node has decided the call.
  class Unavailable < Error; end

  # A node has rejected the call, or the address belongs to another server.
  class Rejected < Error; end

  # An attempt without a response, or with a status of 500 or more.
  class Failure < StandardError
    attr_reader :status

    def initialize(message, may_have_counted:, timed_out: false, from_node: false, status: nil)
      super(message)
      @status = status
      @may_have_counted = may_have_counted
      @timed_out = timed_out
      @from_node = from_node
    end

    def may_have_counted? = @may_have_counted
    def timed_out? = @timed_out
    # Whether the node itself has responded, and not a proxy.
    def from_node? = @from_node
  end

  # An attempt has reached its deadline.
  class TimedOut < IOError; end

  private_constant :Failure, :TimedOut
end
