-- Releases one reader or permit, if this owner holds the key in that mode, and admits the waiters
-- at the head of the queue that fit. Otherwise leaves a tombstone (guarantees E3, M2, P1, U1). The
-- owner leaves the queue in either case.
--
-- KEYS  1 lock   2 fence   3 tombstone of this owner   4 queue   5 ends   6 records
-- ARGV  1 owner token   2 mode, or '-' after `release.lua` has released the key
--       3 the queue entry of this owner, if it has ever subscribed, or ''
--       4 '1' to leave a tombstone even on success, for a revocation or as explained in `follow.rs`
-- Returns 0 if this owner did not hold the key, 1 if it did, 2 if it did and foreign lockers
-- compete

local stored = call('MGET', KEYS[1], KEYS[2])

-- A fence that is only a number has no mark, so there are no waiters. Expired holders can then stay
-- until the next attempt, and only the last lease affects when the keys expire.
local is_plain = tonumber(stored[2]) and ARGV[3] == '' and not ARGV[4]
if is_plain and is_joint(stored[1]) and stored[1] == '\31' .. ARGV[2] then
  local tail = call('ZRANGE', KEYS[5], '-2', '-1', 'WITHSCORES')
  local is_last = tail[#tail - 1] == ARGV[1]
  if tonumber(is_last and tail[#tail] or call('ZSCORE', KEYS[5], ARGV[1]) or 0) > now() then
    local others_left = #tail == 4 and tail[2] - now() or 0 -- in µs, if this lease is the last
    local had_record
    if is_last and others_left <= 0 then
      had_record = call('DEL', KEYS[1], KEYS[5], KEYS[6]) == 3
    else
      had_record = remove_holder(ARGV[1], ARGV[2])
      if is_last then
        expire_holders(math.floor(others_left / 1000) + 2, ARGV[2])
      end
    end
    if had_record then
      return 1
    end
  end
  stored = nil
end

local held, fence, queue, holders, contested
local function look(stored)
  stored = stored or call('MGET', KEYS[1], KEYS[2])
  held, fence = stored[1], stored[2]
  queue = open_queue(fence and string.match(fence, '%*.*$'))
  holders = is_joint(held) and open_holders(held, (read(fence, KEYS[2])))
end
look(stored)
if ARGV[3] ~= '' then
  queue.call('ZREM', KEYS[4], ARGV[3])
end
local mine = holders and holders.mode == ARGV[2] and holders.find(ARGV[1])
if mine then
  holders.remove(ARGV[1])
end
while holders and holders.count() == 0 do
  call('DEL', KEYS[5], KEYS[6])
  contested = queue.dispatcher().free(KEYS[1], KEYS[2], KEYS[4], fence)
  look()
end
if holders then
  local _, listeners = holders.serve(queue)
  local left = holders.save()
  if queue.token then
    keep(KEYS[2], queue.token, queue.mark(KEYS[4]), left, queue.ahead)
  end
  -- Releasing one of several readers lets no waiter in.
  if listeners and (holders.mode == 'p' or not mine) then
    queue.dispatcher().wake(KEYS[4])
  end
end
if not mine and ARGV[2] ~= '-' or ARGV[4] then
  call('SET', KEYS[3], '', 'PX', TOMBSTONE)
end
return mine and (contested and 2 or 1) or 0
