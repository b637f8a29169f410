-- Grants a free key, or confirms the grant of the owner that holds it (guarantees E1, E2, F1, U1,
-- X1).
--
-- KEYS  1 lock   2 fence   3 tombstone of this owner   4 queue
--       5 node mark in a quorum, or else this provider's note, if it keeps one
-- ARGV  1 owner token, byte 31 and metadata   2 TTL in ms
--       3 the minimum for a new fencing token, or 0
--       outside a quorum:
--       4 the queue entry of this owner, if it has ever subscribed
--       5 '1' if this owner should join the queue if it is rejected
--       in a quorum:
--       4 how many ms a node without its mark must withhold grants
--       5 the process that the caller is connected to, if it is known
-- Returns the fencing token
--   | the ms left to another owner of ours; {'joined', the ms left} if this owner joined the queue
--   | {'contested', the ms left or -1, 0 if one of ours holds the key, 1 if a foreign string does,
--     2 if foreign data of another type does}
--   | {'undone'} | {'foreign'} | {'fence', why} | {'settling', ms}
--   | {'joint'} if readers or permits hold the key: call `joint_acquire.lua`
--   | with a note, {'seen', a rejection, fencing token, end of the lease}; see `refuse.lua`

local node = tonumber(ARGV[4]) and KEYS[5] -- a queue entry is no number
local note = not node and KEYS[5]
local waiter = not node and ARGV[4]
local stored -- another type reads as absent
if node then
  stored = call('MGET', KEYS[1], KEYS[2], KEYS[3], node)
  -- A node without its mark may have forgotten that it granted this key.
  local left = left_out(node, stored[4], ARGV[4], ARGV[5])
  if left > 0 then
    return {'settling', left}
  end
else
  stored = call('MGET', KEYS[1], KEYS[2], KEYS[3])
end
local held, fence = stored[1], stored[2]

if stored[3] then
  return {'undone'}
end
local last, found = read(fence, KEYS[2])
if not last then
  return {'fence', found}
end

local queue, pause
if not held then
  queue = found ~= '' and open_queue(found)
  local dispatcher = queue and queue.dispatcher()
  local served = dispatcher and dispatcher.serve(KEYS[1], KEYS[2], KEYS[4], last, 'NX', waiter)
  if served == 'break' then
    held, pause = '\31', dispatcher.break_left() -- our own clients treat the key as held
  elseif served ~= 'granted' then
    local token, ahead = mint(last, ARGV[3])
    if not token then
      return {'fence', 'its numbers are used up'}
    end
    if call('SET', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2]) then
      local mark = ''
      if queue then
        queue.call('ZREM', KEYS[4], waiter or '')
        mark = queue.mark(KEYS[4])
      end
      keep(KEYS[2], token, mark, ARGV[2], ahead)
      return token
    end
    -- SET NX found a key that MGET could not read: it has another type.
  elseif queue.joint then
    return {'joint'}
  else
    held = '\31' -- by one of ours
  end
elseif string.sub(held, 1, 22) == string.sub(ARGV[1], 1, 22) then
  if last == 0 then
    return {'fence', 'it is gone although the lock is held'}
  end
  -- A grant made by the queue has no metadata, so add it unless the server is out of memory.
  if #held == 23 and #ARGV[1] > 23 then
    open_queue().call('SET', KEYS[1], ARGV[1], 'XX', 'KEEPTTL')
  end
  lengthen(KEYS[1], tonumber(ARGV[2])) -- an old copy must not shorten a renewed lease
  return fence
elseif string.find(held, '^\31[sp]') then
  return {'joint'}
else
  held = string.sub(held, 23, 23)
end
