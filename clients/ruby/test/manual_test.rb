# frozen_string_literal: true

require_relative "helper"

class ManualTest < Minitest::Test
  PAGES = ["#{__dir__}/../README.md", "#{__dir__}/../../../docs/integrations/ruby.md"].freeze

  def test_the_line_for_bundler_names_the_tag_of_this_version
    PAGES.each { |page| assert_equal ["v#{Spillgate::VERSION}"], File.binread(page).scan(/ tag: "(.*?)"/).flatten, page }
  end

  def test_no_example_counts_by_a_bare_address
    PAGES.each { |page| refute_match(/(?<!address_key\(|`)request\.ip/, File.binread(page), page) }
  end
end
