-- The four operations. Redis runs a script atomically, and expires keys by its own clock.
-- Each returns a word and two numbers: the fencing token, and the milliseconds that the lease has left.
local lock, tombstone, counter = KEYS[1], KEYS[2], KEYS[3]
local operation, owner, ttl = ARGV[1], ARGV[2], tonumber(ARGV[3])

local record = redis.call('GET', lock)
local holder, token = string.match(record or '', '^tiny (%S+) (%d+)$')
local left = redis.call('PTTL', lock)
if record and not holder then
  -- Never take over or overwrite data that this crate did not write (guarantee X1).
  return redis.error_reply('WRONGTYPE the value is not a lock')
end

if operation == 'acquire' then
  if redis.call('EXISTS', tombstone) == 1 then return { 'undone', 0, 0 } end -- guarantee U1
  if holder and holder ~= owner then return { 'held', 0, left } end
  if not holder then
    -- The clock keeps tokens increasing even if the server loses its data (guarantee F1).
    local now = redis.call('TIME')
    token = string.format('%d', math.max(now[1] * 1e6 + now[2], (redis.call('GET', counter) or 0) + 1))
    redis.call('SET', counter, token)
  end
  -- A repeated attempt must not shorten the lease (guarantee E2).
  redis.call('SET', lock, 'tiny ' .. owner .. ' ' .. token, 'PX', math.max(ttl, left))
  return { 'done', token, 0 }
elseif operation == 'renew' and holder == owner then
  redis.call('PEXPIRE', lock, ttl)
  return { 'done', token, 0 }
elseif operation == 'release' and holder == owner then
  redis.call('DEL', lock)
  return { 'done', 0, 0 }
elseif operation == 'release' then
  redis.call('SET', tombstone, '', 'PX', ttl)
elseif operation == 'inspect' and holder then
  return { holder, token, left }
end
return { 'none', 0, 0 }
