# frozen_string_literal: true

module Spillgate
  VERSION = "0.7.0"
end
