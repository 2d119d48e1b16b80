# frozen_string_literal: true

module Spillgate
  # The result of a check, a count or a charge. The manual's page on the HTTP API explains its fields.
  # `headers` has RateLimit, RateLimit-Policy and Retry-After, with their names in lower case.
  Decision = Struct.new(
    :allowed, :capacity, :remaining, :retry_after_ms, :reset_after_ms, :delay_ms, :reason, :dry_run, :used, :headers,
    keyword_init: true
  ) do
    alias_method :allowed?, :allowed
  end

  # The result of several checks. It is allowed if all of them are.
  Decisions = Struct.new(:allowed, :results, keyword_init: true) do
    alias_method :allowed?, :allowed
  end

  # The result of a refund or a reset.
  Refund = Struct.new(:refunded, :capacity, :remaining, keyword_init: true)
end
