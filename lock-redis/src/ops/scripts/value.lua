-- Reads or replaces a fenced value (guarantees V1 to V3).
--
-- The key holds a version, byte 31 and the contents. A version is a fencing token and a nonce in
-- decimal, separated by a space. Versions are compared as text, as Lua numbers have only 53 bits.
--
-- KEYS  1 value
-- ARGV  to read: none
--       to write: 1 the expected version, or '' for none   2 the new version
--                 3 what to store, including the new version   4 TTL in ms
-- Returns {'read', what is stored or false, seconds, microseconds} | {'written'} | {'conflict'}
--   | {'damaged'} | {'foreign'} for data of another type

local call, key = redis.call, KEYS[1]
local stored = call('MGET', key)[1] -- another type reads as absent
if not stored and call('EXISTS', key) == 1 then
  return {'foreign'}
end
local version = stored and string.match(stored, '^(%d+ %d+)\31')
if stored and not version then
  return {'damaged'}
end

if version and version == ARGV[2] then
  -- A repeat. `WAIT` covers only its own connection's writes, so give it one to wait for.
  call('PEXPIRE', key, math.max(call('PTTL', key), 1))
  return {'written'}
end
if (version or '') == ARGV[1] then
  call('SET', key, ARGV[3], 'PX', ARGV[4])
  return {'written'}
end

-- A replica's data may be stale, but it rejects only write commands. These two change nothing, and
-- are neither replicated nor persisted. The first is preferred since it works without free memory.
if redis.REDIS_VERSION_NUM then
  call('PEXPIRE', key, 0, 'GT')
else
  call('SET', key, '', stored and 'NX' or 'XX') -- Redis 6
end
if ARGV[1] then
  return {'conflict'}
end
local time = call('TIME')
return {'read', stored, time[1], time[2]}
