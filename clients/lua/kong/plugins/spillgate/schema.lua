local spillgate = require "spillgate"

local part = { type = "string", custom_validator = spillgate.check_key_part }

return {
  name = "spillgate",
  fields = {
    { config = {
      type = "record",
      fields = {
        { url = { type = "string", default = "http://127.0.0.1:8470", custom_validator = spillgate.check_url } },
        { token = { type = "string", encrypted = true, referenceable = true } },
        { limit = { type = "string" } },
        { concurrency_limit = { type = "string" } },
        { wait = { type = "integer", default = 0, between = { 0, 60000 } } },
        { plan = { type = "string", custom_validator = spillgate.check_plan } },
        { key = { type = "array", elements = part, default = { "consumer", "address" } } },
        { timeout = { type = "integer", default = 1000, gt = 0 } },
        { unavailable = { type = "string", default = "allow", one_of = { "allow", "deny" } } },
      },
    } },
  },
  entity_checks = { { at_least_one_of = { "config.limit", "config.concurrency_limit" } } },
}
