-- The last part of the acquiring scripts, which `scripts.rs` appends to them. It rejects the claim,
-- and adds it to the queue if the caller asked for that. It reads these locals:
--   held    what holds the key: '\31' for one of ours, another string for a foreign string, nil for
--           data of another type
--   fence, last, found   the fence, its token and its mark, as they were read
--   queue   the queue, if it was opened
--   node    set in a quorum, which has no queue
--   note    the key of the caller's note, if it keeps one
--   pause   how many ms the key stays held, if that is not the TTL of its string
--   waiter  the queue entry of the caller, if it has ever subscribed

local joined
local left = pause or call('PTTL', KEYS[1])
local foreign = held ~= '\31'
-- Data of another type that never expires is not a lock, and will never become free. A string that
-- never expires counts as held, since it is probably the lock of a library that sets no expiry by
-- default (redis-py).
if not held and left < 0 then
  return {'foreign'}
end
if not queue and not node and (waiter or foreign or found ~= '') then
  queue = open_queue(found)
end
if queue and foreign and not node then
  queue.dispatcher().contest(KEYS[2], fence)
end
if waiter and ARGV[5] == '1' then
  local place = now()
  if string.sub(waiter, 23, 23) == 'h' then
    place = place + 2 ^ 52 -- behind all FIFO waiters
  end
  joined = redis.pcall('ZADD', KEYS[4], 'NX', string.format('%.0f', place), waiter)
  if type(joined) == 'table' then
    -- A demoted master still responds with stale data, so make the caller find its successor.
    if string.find(joined.err or '', 'READONLY', 1, true) then
      return joined
    end
    joined = false
  end
  if joined then
    -- A live waiter retries by the time the lease expires.
    local stays = math.min(left, 1e12) + 60000
    if queue.call('PTTL', KEYS[4]) < stays then
      queue.call('PEXPIRE', KEYS[4], stays)
    end
    if queue.token then -- that grant may have emptied the queue, and its mark
      queue.call('SET', KEYS[2], queue.token .. queue.mark(KEYS[4], true), 'KEEPTTL')
    elseif not fence then
      queue.call('SET', KEYS[2], '0*', 'PX', stays, 'NX')
    elseif found == '' and not foreign then
      queue.call('SET', KEYS[2], fence .. '*', 'KEEPTTL')
    end
  end
end
-- A timestamp instead of a ',' after the '*' means that a foreign locker was seen.
local seen = queue and string.byte(found, 2) or 44
local reply = joined == 1 and {'joined', left} or left
if foreign or seen ~= 44 and queue.dispatcher().contested() then
  reply = {'contested', left, not foreign and 0 or held and 1 or 2}
end
if not note or pause and call('EXISTS', KEYS[1]) == 0 then -- nobody holds the key during a break
  return reply
end

-- Note the fencing token and the end of the lease in ms, unless they are unchanged but for rounding.
-- `recall.rs` explains why. The note of a single attempt lasts for a minute, and that of a waiter
-- outlives the lease.
local token = tonumber(queue and queue.token) or last
local ends = left < 0 and 1e15 or math.min(math.floor(now() / 1000) + left, 1e15)
local noted_token, noted_ends = string.match(call('MGET', note)[1] or '', '^(%d+) (%d+)$')
local lasts = noted_token and math.min(math.max(left, 0), 86400000) or 0
local is_same = tonumber(noted_token) == token and math.abs(noted_ends - ends) <= 10
if is_same then
  ends = tonumber(noted_ends)
end
if not is_same or lasts > 60000 and call('PTTL', note) < lasts then
  redis.pcall('SET', note, string.format('%.0f %.0f', token, ends), 'PX', lasts + 60000)
end
return {'seen', reply, token, ends}
