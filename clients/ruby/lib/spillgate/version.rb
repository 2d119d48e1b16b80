# frozen_string_literal: true

module Spillgate
  VERSION = "0.9.0"
end
