//! Recognizes the commands with which an application uses this port as if it were a general Redis.
//!
//! Some libraries, such as the cache stores of Rails and Laravel, hide the error that such a command gets, and then
//! allow every request. So the node tells its operator.

use super::about;
use super::wire::Args;

/// The commands that read or write data, or run scripts. Only these names reach the log, and no text of a client does.
/// Commands that ask about the server, such as `CLUSTER` or `ROLE`, are absent: clients try them on connecting.
const DATA_COMMANDS: &str = "\
    APPEND DECR DECRBY GET GETDEL GETEX GETSET INCR INCRBY INCRBYFLOAT MGET MSET MSETNX PSETEX SET SETEX SETNX \
    BITFIELD GETBIT SETBIT PFADD PFCOUNT \
    DEL EXISTS EXPIRE EXPIREAT FLUSHALL FLUSHDB KEYS PERSIST PEXPIRE PEXPIREAT PTTL RENAME SCAN TTL UNLINK WATCH \
    EVAL EVALSHA EVALSHA_RO EVAL_RO FCALL FCALL_RO FUNCTION SCRIPT \
    HDEL HEXISTS HEXPIRE HGET HGETALL HINCRBY HINCRBYFLOAT HMGET HMSET HSET HSETNX \
    BLPOP BRPOP LINDEX LLEN LPOP LPUSH LRANGE LREM LTRIM RPOP RPUSH XADD XREAD XREADGROUP \
    SADD SCARD SISMEMBER SMEMBERS SREM \
    ZADD ZCARD ZCOUNT ZINCRBY ZRANGE ZRANGEBYSCORE ZREM ZREMRANGEBYRANK ZREMRANGEBYSCORE ZREVRANGE ZSCAN ZSCORE";

/// The client StackExchange.Redis reads this key whenever it connects.
const TIE_BREAKER: &[u8] = b"__Booksleeve_TieBreak";

/// The name of the command in `bytes`, if it is one for the data of a general Redis.
pub fn name_of(args: &Args, bytes: &[u8]) -> Option<&'static str> {
    let given = args.of(bytes, 0);
    if about::takes(given, args.len()) {
        return None;
    }
    let name = DATA_COMMANDS.split(' ').find(|name| given.eq_ignore_ascii_case(name.as_bytes()))?;
    // a GET with more arguments is the first line of an HTTP request
    let is_probe = name == "GET" && (args.len() != 2 || args.of(bytes, 1) == TIE_BREAKER);
    (!is_probe).then_some(name)
}
