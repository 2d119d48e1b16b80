-- Leaky bucket: like a token bucket, but denies a request whose turn would come later than `delay_max` allows.
algorithms['leaky-bucket'] = setmetatable({
  late = function(s, a)
    return a.delay_max and s.used * a.period / a.tokens > a.delay_max + HAIR
  end,
}, { __index = bucket })
