-- Reports who holds a key, without side effects (guarantee I1).
--
-- KEYS  1 lock   2 fence   3 queue   4 ends   5 records
-- ARGV  1 the maximum number of readers or permits to list
-- Returns {'free', waiting}
--   | {'held', value, ms left or -1, token or false, waiting}
--   | {'joint', mode, waiting, holders, and for each that is listed: owner, record, ms left}
--   | {'other', ms left, waiting} for data of another type | {'foreign'} if that never expires

local stored = redis.call('MGET', KEYS[1], KEYS[2])
local left = redis.call('PTTL', KEYS[1])
local waiting = tonumber(redis.pcall('ZCARD', KEYS[3])) or 0
local value = stored[1]

-- A replica may not know the holder yet, but it rejects only write commands. This one changes
-- nothing. Other errors are ignored, so that a full server and a user who may only read still work.
local function free()
  local reply = redis.pcall('SET', KEYS[1], '', left == -2 and 'XX' or 'NX')
  return reply and string.find(reply.err or '', 'READONLY') and reply or {'free', waiting}
end

if left == -2 then
  return free()
end
if not value then
  return left < 0 and {'foreign'} or {'other', left, waiting}
end
if not string.find(value, '^\31[sp]') then
  return {'held', value, left, stored[2], waiting}
end
local mode = string.sub(value, 2, 2)
if #value > 2 then -- just granted by the queue; see `holders.lua`
  local token, limit = string.match(stored[2] or '', '^%d+') or '0', string.sub(value, 25)
  local record = token .. (limit ~= '' and ' 0 ' .. limit or ' - -') .. '\31'
  return {'joint', mode, waiting, 1, string.sub(value, 3, 24), record, left}
end
local time = redis.call('TIME')
local now = time[1] * 1000000 + time[2]
local ended = redis.REDIS_VERSION_NUM and redis.call('ZRANGE', KEYS[4], '-inf', now, 'BYSCORE')
  or redis.call('ZRANGEBYSCORE', KEYS[4], '-inf', now) -- Redis 6
local live = redis.call('ZCARD', KEYS[4]) - #ended
if live == 0 then
  return free()
end
local answer = {'joint', mode, waiting, live}
local listed = redis.call('ZRANGE', KEYS[4], #ended, #ended + ARGV[1] - 1, 'WITHSCORES')
for at = 1, #listed, 2 do
  answer[#answer + 1] = listed[at]
  answer[#answer + 1] = redis.call('HGET', KEYS[5], listed[at]) or ''
  answer[#answer + 1] = math.floor((listed[at + 1] - now) / 1000)
end
return answer
