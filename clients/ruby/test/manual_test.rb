# frozen_string_literal: true

require_relative "helper"

class ManualTest < Minitest::Test
  include Helper

  MANUAL = "#{__dir__}/../../../docs/integrations".freeze
  PAGES = ["#{__dir__}/../README.md", "#{MANUAL}/ruby.md"].freeze

  def test_the_line_for_bundler_names_the_tag_of_this_version
    PAGES.each { |page| assert_equal ["v#{Spillgate::VERSION}"], File.binread(page).scan(/ tag: "(.*?)"/).flatten, page }
  end

  def test_no_example_counts_by_a_bare_address
    PAGES.each { |page| refute_match(/(?<!address_key\(|`)request\.ip/, File.binread(page), page) }
  end

  def test_an_applications_tests_need_no_node
    node = unstarted
    use_environment("SPILLGATE_URL" => node.url)
    initializer = File.binread("#{MANUAL}/testing.md")[/^```ruby\n(.*?)^```/m, 1]
    FileUtils.mkdir_p("#{node.folder}/config/initializers")
    File.write("#{node.folder}/config/initializers/rack_attack.rb", initializer)

    output = run_ruby("Dir.chdir(#{node.folder.dump}); load #{"#{__dir__}/rails_application.rb".dump}")

    assert_includes output, "2 runs, 2 assertions, 0 failures, 0 errors"
  end
end
