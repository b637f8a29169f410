-- Hands a permit over from its owner to the next owner (guarantees F1, P1, P3, U1).
--
-- KEYS  1 lock   2 fence   3 tombstone of this owner   4 queue   5 ends   6 records
--       7 tombstone of the next owner
-- ARGV  1 owner token   2 next owner token, byte 31 and metadata   3 its TTL in ms   4 its limit
--       5 '1' if a prepared acquisition for this owner may be in flight; see `follow.rs`
--       6, 7 the two queue entries that the next owner may have, if it can listen
-- Returns {'granted', fencing token, seat, number of other waiters}, followed by 1 if only the next
--   owner had a permit
--   | {'refused'} if the next owner was undone, or if its limit is too low; this owner then keeps
--     the permit
--   | {'lost'} if this owner had no permit

local next_owner, ttl = string.sub(ARGV[2], 1, 22), tonumber(ARGV[3])
local stored = call('MGET', KEYS[1], KEYS[2], KEYS[7])
local last, found = read(stored[2], KEYS[2])
local queue = open_queue(last and found)
local holders = is_joint(stored[1]) and open_holders(stored[1], last)
if holders and holders.mode ~= 'p' then
  holders = nil
end

local token, seat
if holders then
  token, seat = holders.find(next_owner)
end
if token then
  -- Either this request is a duplicate, which must not shorten a renewed lease, or the queue has
  -- meanwhile granted the next owner another permit, in which case this one is released.
  holders.lasts(next_owner, ttl, true)
  local held = holders.find(ARGV[1])
  if held and next_owner ~= ARGV[1] then
    holders.remove(ARGV[1])
    holders.serve(queue)
  end
  local left, mark, others = holders.save(), queue.mark(KEYS[4])
  if queue.token then
    keep(KEYS[2], queue.token, mark, left, queue.ahead)
  end
  return {'granted', token, seat, others, not held and 1 or nil}
end
if not holders or not holders.find(ARGV[1]) then
  call('SET', KEYS[3], '', 'PX', TOMBSTONE)
  return {'lost'}
end
local ahead
if last and not stored[3] and holders.count() <= tonumber(ARGV[4]) then -- one of them leaves
  token, ahead = mint(last)
end
if not token then
  holders.save()
  return {'refused'}
end
holders.remove(ARGV[1])
if ARGV[6] then
  queue.call('ZREM', KEYS[4], ARGV[6], ARGV[7])
end
holders.last = tonumber(token)
seat = holders.add(next_owner, ttl, token, ARGV[4], string.sub(ARGV[2], 24))
holders.serve(queue) -- the head of the queue may have a higher limit
local mark, others = queue.mark(KEYS[4])
keep(KEYS[2], string.format('%.0f', holders.last), mark, holders.save(), queue.ahead or ahead)
if ARGV[5] == '1' then
  call('SET', KEYS[3], '', 'PX', TOMBSTONE)
end
return {'granted', token, seat, others}
