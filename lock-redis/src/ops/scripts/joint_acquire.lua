-- Grants a key to a reader or permit, or confirms its existing grant (guarantees M1 to M4, P1 to
-- P4). Also handles exclusive claims while readers or permits hold the key.
--
-- KEYS  1 lock   2 fence   3 tombstone of this owner   4 queue   5 ends   6 records
--       7 node mark in a quorum, or else this provider's note, if it keeps one
-- ARGV  1 owner token, byte 31 and metadata   2 TTL in ms
--       3 the minimum for a new fencing token, or 0
--       4 the queue entry of this owner, if it has ever subscribed, or ''
--       5 '1' if this owner should join the queue if it is rejected
--       6 mode: 's' for shared, 'p' for a permit, 'q' for exclusive   7 limit of a permit, or '-'
--       in a quorum:
--       8 how many ms a node without its mark must withhold grants
--       9 the process that the caller is connected to, if it is known
-- Returns {'granted', fencing token, seat or '-'}
--   | {'exclusive'} to an exclusive claim if no reader or permit holds the key: call `acquire.lua`
--   | {'full', the maximum number of readers}
--   | the same rejections as `acquire.lua`

local node = ARGV[8] and KEYS[7]
local note = not node and KEYS[7]
local waiter = not node and ARGV[4] ~= '' and ARGV[4]
local owner, mode, limit = string.sub(ARGV[1], 1, 22), ARGV[6], ARGV[7]
if node then
  local left = left_out(node, call('MGET', node)[1], ARGV[8], ARGV[9])
  if left > 0 then
    return {'settling', left}
  end
end

local held, fence, undone, last, found, queue, holders
local function look()
  local stored = call('MGET', KEYS[1], KEYS[2], KEYS[3]) -- another type reads as absent
  held, fence, undone = stored[1], stored[2], stored[3]
  last, found = read(fence, KEYS[2])
  if undone or not last then
    return
  end
  queue = not node and found ~= '' and open_queue(found) -- without a mark, nobody waits
  holders = is_joint(held) and open_holders(held, last)
  if holders and holders.count() == 0 then
    -- Every lease has expired, so the key goes to the head of the queue, as after a release.
    call('DEL', KEYS[5], KEYS[6])
    if queue then
      queue.dispatcher().free(KEYS[1], KEYS[2], KEYS[4], fence)
    else
      call('DEL', KEYS[1])
    end
    look()
  end
end
look()
if undone then
  return {'undone'}
end
if not last then
  return {'fence', found}
end

-- Grants the key to the waiters at the head of the queue that fit too, and writes all changes.
local function admit(ahead)
  if queue then
    holders.serve(queue)
  end
  local left = holders.save()
  if ahead or queue and queue.token then
    local mark = queue and queue.mark(KEYS[4]) or ''
    keep(KEYS[2], string.format('%.0f', holders.last), mark, left, queue and queue.ahead or ahead)
  end
end

local pause
if not held and queue then
  local dispatcher = queue.dispatcher()
  local served = dispatcher.serve(KEYS[1], KEYS[2], KEYS[4], last, 'NX', waiter)
  if served == 'break' then
    held, pause = '\31', dispatcher.break_left() -- our own clients treat the key as held
  elseif served == 'granted' then
    look()
  end
end
if mode == 'q' and not holders and not pause then
  return {'exclusive'}
end

if holders then
  local token, seat, its_limit, metadata = holders.find(owner)
  if token and mode == holders.mode then
    holders.lasts(owner, tonumber(ARGV[2]), true) -- an old copy must not shorten a renewed lease
    if metadata == '' and #ARGV[1] > 23 then -- a grant made by the queue has none
      holders.write(owner, token, seat, its_limit, string.sub(ARGV[1], 24))
    end
    admit()
    return {'granted', token, seat}
  end
end

-- Whether the claim can join the holders, or be the first one.
local joins = not held
if holders then
  joins = holders.fits(mode, limit) and (not queue or holders.serve(queue, waiter, true))
    and holders.fits(mode, limit)
  if joins and mode == 's' and holders.count() >= most_readers then
    holders.save()
    return {'full', most_readers}
  end
end
local token, ahead
if joins then
  token, ahead = mint(holders and holders.last or last, ARGV[3])
  if not token then
    return {'fence', 'its numbers are used up'}
  end
end
if joins and not holders then
  -- SET NX finds a key that MGET could not read: it has another type. The expiry is the one that
  -- `holders.save` would set.
  joins = call('SET', KEYS[1], '\31' .. mode, 'NX', 'PX', string.format('%.0f', ARGV[2] + 2))
  holders = joins and open_holders(nil, last, mode)
end
if joins then
  holders.last = tonumber(token)
  local seat = holders.add(owner, tonumber(ARGV[2]), token, limit, string.sub(ARGV[1], 24))
  if queue and waiter then
    queue.call('ZREM', KEYS[4], waiter)
  end
  admit(ahead)
  return {'granted', token, seat}
end
if holders then
  held = '\31' -- by some of ours
  admit()
  pause = holders.left(mode == 'p' and holders.mode == 'p' and '0' or '-1')
elseif held and not pause then
  held = string.sub(held, 23, 23) -- byte 31 in a lock of ours
end
