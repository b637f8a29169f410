-- Releases a key if this owner holds it, and grants it to the head of its queue. Otherwise leaves a
-- tombstone, so that an in-flight acquisition by this owner cannot take effect after its undo
-- (guarantees E3, U1). The owner leaves the queue in either case.
--
-- KEYS  1 lock   2 fence   3 tombstone of this owner   4 queue
-- ARGV  1 owner token   2 the queue entry of this owner, if it has ever subscribed
--       3 '1' to leave a tombstone even on success, for a revocation or as explained in `follow.rs`
-- Returns 0 if this owner did not hold the key
--   | 1 if it did
--   | 2 if it did, and foreign lockers compete
--   | 3 if it did not, but may have waited while readers or permits hold the key
--   | 4 if it did, and the queue has granted the key to a reader or permit
-- After 3 and 4, call `joint_release.lua`, which grants the key to the other waiters that fit.

local stored = call('MGET', KEYS[1], KEYS[2]) -- another type reads as absent
local held, fence = stored[1], stored[2]
local ours = held and string.sub(held, 1, 22) == ARGV[1]

-- A fence that is only a number has no mark, so there are no waiters.
if ours and tonumber(fence) and not ARGV[2] then
  return call('DEL', KEYS[1])
end
local queue = open_queue(fence and string.match(fence, '%*.*$'))
if ARGV[2] then
  queue.call('ZREM', KEYS[4], ARGV[2])
end
if ours then
  local contested = queue.dispatcher().free(KEYS[1], KEYS[2], KEYS[4], fence)
  if ARGV[3] then
    queue.call('SET', KEYS[3], '', 'PX', TOMBSTONE)
  end
  return queue.joint and 4 or contested and 2 or 1
end
-- This fails if the server is out of memory, which tells the caller that there is no tombstone.
call('SET', KEYS[3], '', 'PX', TOMBSTONE)
return ARGV[2] and held and string.find(held, '^\31[sp]') and 3 or 0
