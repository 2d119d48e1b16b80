"""The packages for Go, Java, Ruby and PHP, and their stores, each in one of the programs in apps/.

Each of the four modules has these integrations:

- `EXAMPLE` is the code on the language's page, unchanged. It counts by address, under the limit `api`.
- `MIDDLEWARE` counts by the parameter `key`, under that limit. It responds with "Hello", or with status 401 to /login.
  /health is skipped. A limit of its own denies /refused. /stacked first counts all requests under the limit `daily`.
  It takes its timeout and its choice for outages from the environment, and trusts the file ca.pem if there is one.
- `STORE`, in Ruby and PHP, does the same with a throttle of the framework that gives each key two requests.
"""

import in_go
import in_java
import in_php
import in_ruby

ALL = [in_go.MIDDLEWARE, in_java.MIDDLEWARE, in_ruby.MIDDLEWARE, in_ruby.STORE, in_php.MIDDLEWARE, in_php.STORE]
