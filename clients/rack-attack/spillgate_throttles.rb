# Lets spillgate decide the throttles of Rack::Attack. See docs/integrations/ruby.md.
require "digest"
require "json"
require "net/http"
require "rack/attack"

module SpillgateThrottles
  NODE = URI(ENV.fetch("SPILLGATE_URL", "http://127.0.0.1:8470"))
  raise "SPILLGATE_URL must be like http://host:port" unless NODE.is_a?(URI::HTTP)

  TOKEN = ENV["SPILLGATE_TOKEN"].to_s.b[/[!-~]+/] # the first access token of a file's text
  HEADERS = { "content-type" => "application/json", "authorization" => "Bearer #{TOKEN}" }.freeze
  OPTIONS = { use_ssl: NODE.scheme == "https", open_timeout: 0.25, read_timeout: 1, keep_alive_timeout: 600 }.freeze
  CAPACITY_MAX = 10**12
  ALLOW_WHEN_UNAVAILABLE = true

  # A store never learns the limit, so this replaces the method that calls the store.
  module Throttle
    def matched_by?(request)
      return super unless type == :throttle

      key = discriminator_for(request)
      return false unless key

      period = period_for(request)
      limit = limit_for(request)
      epoch_time = Time.now.to_i
      count = SpillgateThrottles.count(name, key, limit, period)

      data = { discriminator: key, count:, period:, limit:, epoch_time: }
      annotate_request_with_throttle_data(request, data)
      return false if count <= limit

      annotate_request_with_matched_data(request, data)
      Rack::Attack.instrument(request)
      true
    end
  end

  module Cache
    # Takes "NAME:KEY". Both parts may contain colons. Fail2Ban also calls this, for its counts in the store.
    def reset_count(name_and_key, period)
      text = name_and_key.to_s.b
      Rack::Attack.throttles.each do |name, throttle|
        start = "#{name}:".b
        next unless text.start_with?(start)

        limit = throttle.limit.respond_to?(:call) ? 1 : throttle.limit # a reset works with any limit
        SpillgateThrottles.reset(name, text.delete_prefix(start), limit, period)
      end

      super if store
    end
  end

  class << self
    # Returns a count that is above the limit if the request is denied. `used` alone lacks the latest requests at other nodes.
    def count(name, key, limit, period)
      limit = limit.clamp(0, CAPACITY_MAX).floor
      decision = post("/v1/count", limit: definition(name, limit, period), key: valid_key(key), cost: 1)
      allowed, used = decision ? decision.fetch_values("allowed", "used") : [ALLOW_WHEN_UNAVAILABLE, 1]

      allowed && limit > 0 ? [used, limit].min : [used, limit + 1].max
    end

    def reset(name, key, limit, period)
      post("/v1/reset", limit: definition(name, limit, period), key: valid_key(key))
    end

    private

    # Rack::Attack has a count for each period, and its windows follow the clock.
    def definition(name, limit, period)
      {
        name: valid_name("#{Rack::Attack.cache.prefix}:#{name}:#{period.to_i}"),
        rate: "#{limit.clamp(1, CAPACITY_MAX).floor}/#{period.to_i}s",
        algorithm: "fixed-window",
        accuracy: "strict"
      }
    end

    def valid_name(name)
      return name if name.match?(/\A[\w.:-]{1,128}\z/)

      "#{name.gsub(/[^\w.:-]/, "_")[0, 100]}:#{Digest::SHA256.hexdigest(name)[0, 16]}"
    end

    def valid_key(key)
      key = key.to_s.dup.force_encoding("UTF-8")
      key.valid_encoding? && key.bytesize.between?(1, 1024) ? key : Digest::SHA256.hexdigest(key)
    end

    # Returns nil during an outage. A rejected request raises, so that a wrong setting can't switch the limits off.
    def post(path, body)
      http = connection
      response = http.post(path, JSON.generate(body), HEADERS)
      idle.push(http)

      return unavailable(response.body) if response.code.to_i >= 500
      raise "spillgate rejected the request: #{response.body}" unless response.code == "200"

      JSON.parse(response.body)
    rescue SystemCallError, IOError, SocketError, Timeout::Error => e
      unavailable(e)
    end

    def connection
      idle.pop(true)
    rescue ThreadError
      Net::HTTP.start(NODE.hostname, NODE.port, nil, **OPTIONS)
    end

    # The open connections that no thread is using. A forked worker must not share those of its parent.
    def idle
      @idle, @pid = Queue.new, Process.pid unless @pid == Process.pid
      @idle
    end

    def unavailable(cause)
      $stderr.puts "spillgate is unavailable: #{cause}" # `warn` is silent under -W0
      nil
    end
  end

  Rack::Attack::Throttle.prepend(Throttle)
  Rack::Attack::Cache.prepend(Cache)
end
