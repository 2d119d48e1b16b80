# frozen_string_literal: true

module Spillgate
  VERSION = "0.8.0"
end
