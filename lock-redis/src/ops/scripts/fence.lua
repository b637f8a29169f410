-- Shared code for fences. `scripts.rs` prepends it to the scripts that use it, and replaces these
-- names with durations in ms:
--   FENCE_OUTLIVES  how long a fence outlives its lease
--   TOMBSTONE       how long a tombstone lasts
--   CONFIRM_WINDOW  how long the head of a queue has to confirm its grant
--   UNBROKEN        how long a key may pass from owner to owner before a break is due
--   BREAK           how long a break lasts
--
-- The fence stores the last fencing token. While the key may have waiters, the token is followed by
-- a mark that starts with '*', so a call that finds no mark can ignore the queue. `queue.lua`
-- describes the mark.

local call = redis.call

-- Returns the server's time in µs, the same for the whole script.
local micros
local function now()
  if not micros then
    local time = call('TIME')
    micros = time[1] * 1000000 + time[2]
  end
  return micros
end

-- The largest token is 2^53 - 1, because Lua numbers cannot represent every integer beyond it. In
-- µs since 1970, that is the year 2255, so the time uses up the whole range. Sentinel's
-- configuration epoch would help if the clocks of two masters differ by more than a failover takes,
-- but there is no room for it.

-- Parses a fence into its token (0 for none) and its mark, which may be empty. Returns nil and the
-- reason if it is invalid.
local function read(fence, key)
  if not fence then
    if call('EXISTS', key) == 1 then
      return nil, 'it is not a string'
    end
    return 0, '*' -- if it was deleted, it may have had a mark
  end
  local digits, mark = string.match(fence, '^([1-9]%d*)(.*)$')
  if not digits then
    digits, mark = string.match(fence, '^(0)(%*.*)$') -- a mark without a token
  end
  local number = tonumber(digits)
  if not number or number > 9007199254740991 or mark ~= '' and string.byte(mark) ~= 42 then
    return nil, 'it is not a number from 1 to 2^53 - 1'
  end
  return number, mark
end

-- Returns the next fencing token and how many ms it is ahead of the clock, or nil if the tokens are
-- exhausted. A floor that is more than a second ahead is ignored.
--
-- A token is at least the server's time in µs, so tokens keep increasing even if a restart, a flush
-- or a failover loses the counter.
local function mint(last, floor)
  floor = tonumber(floor) or 0
  if floor > now() + 1000000 then
    floor = 0
  end
  local token = math.max(now(), last + 1, floor)
  local ahead = math.ceil((token - now()) / 1000)
  if token <= 9007199254740991 then
    return string.format('%.0f', token), ahead
  end
end

-- Extends a key's TTL to `ttl` ms, without ever shortening it. Redis 6 lacks both GT and
-- `REDIS_VERSION_NUM`.
local function lengthen(key, ttl)
  if redis.REDIS_VERSION_NUM then
    call('PEXPIRE', key, ttl, 'GT')
  elseif call('PTTL', key) < ttl then
    call('PEXPIRE', key, ttl)
  end
end

-- Stores a fencing token so that it outlives a lease of `ttl` ms. It can expire after that, because
-- the clock alone then yields a larger token. A token that is ahead of the clock is kept until the
-- clock has caught up.
local function keep(fence, token, mark, ttl, ahead)
  call('SET', fence, token .. mark, 'PX', ttl + FENCE_OUTLIVES + ahead)
end
