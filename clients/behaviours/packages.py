"""The packages for Go, Java, Ruby and PHP, and their stores, each in one of the programs in apps/.

Each of the four modules has these integrations:

- `EXAMPLE` is the code on the language's page, unchanged. It counts by address, under the limit `api`.
- `MIDDLEWARE` counts by the parameter `key`, under that limit. It responds with "Hello", or with status 401 to /login.
  /health is skipped. A limit of its own denies /refused. /stacked first counts all requests under the limit `daily`.
  It takes its timeout and its choice for outages from the environment, and trusts the file ca.pem if there is one.
- `STORE`, in Ruby and PHP, does the same with a throttle of the framework that gives each key two requests.
"""

from dataclasses import replace

import by_address
import in_go
import in_java
import in_php
import in_ruby

ALL = [
    replace(in_go.MIDDLEWARE, by_address=by_address.GO),
    replace(in_java.MIDDLEWARE, by_address=by_address.JAVA),
    replace(in_ruby.MIDDLEWARE, by_address=by_address.RUBY),
    replace(in_ruby.STORE, by_address=by_address.RACK_ATTACK),
    replace(in_php.MIDDLEWARE, by_address=by_address.PHP),
    replace(in_php.STORE, by_address=by_address.LARAVEL),
]
