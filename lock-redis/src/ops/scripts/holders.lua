-- Shared code for readers and permits, which `scripts.rs` prepends to their scripts.
--
-- KEYS  1 lock   2 fence   3 tombstone of this owner   4 queue   5 ends   6 records
--
-- While readers or permits hold a key, its string is byte 31 followed by the mode: 's' for shared
-- or 'p' for permits. It expires with the last lease, so clients that know only exclusive locks,
-- including other libraries, find the key held.
--
-- Each holder has a lease in `ends`, a sorted set ordered by expiry in µs, and a record in the hash
-- `records`:
--   fencing token  ' '  seat  ' '  limit  byte 31  metadata
-- Readers have '-' for seat and limit. The hash also has the owner of each seat. Ignore both
-- keys unless the string of the lock begins with byte 31.
--
-- When the queue grants a free key to a reader or permit, it writes only the string, with the owner
-- token and the limit after the mode. The next script that opens the holders creates the record.

-- The maximum number of readers per key, which bounds its memory use.
local most_readers = 10000

-- Returns whether a lock's string belongs to readers or permits. Byte 31 alone is not enough, since
-- foreign data such as gzip starts with it too.
local function is_joint(held)
  return held and string.find(held, '^\31[sp]')
end

-- Removes expired holders, and returns the others. `last` is the last fencing token, or nil if the
-- fence is damaged. If `held` is nil, the key is free, and its new holders will have this `mode`.
local function open_holders(held, last, mode)
  local holders = { mode = held and string.sub(held, 2, 2) or mode, last = last }

  function holders.count()
    return call('ZCARD', KEYS[5])
  end

  -- Returns an owner's token, seat, limit and metadata, or nothing if it is not a holder.
  function holders.find(owner)
    local record = call('ZSCORE', KEYS[5], owner) and call('HGET', KEYS[6], owner)
    if record then
      return string.match(record, '^(%d+) (%S+) ([^\31]+)\31(.*)$')
    end
  end

  function holders.write(owner, token, seat, limit, metadata)
    local record = token .. ' ' .. seat .. ' ' .. limit .. '\31' .. metadata
    call('HSET', KEYS[6], owner, record)
  end

  -- Adds a holder whose lease lasts for `ttl` ms, and returns its seat. A permit gets the lowest
  -- free seat, which is no larger than the number of live permits.
  function holders.add(owner, ttl, token, limit, metadata)
    local seat = '-'
    if holders.mode == 'p' then
      local seats = {}
      for number = 0, holders.count() do
        seats[number + 1] = number
      end
      local taken = call('HMGET', KEYS[6], unpack(seats))
      seat = 0
      while taken[seat + 1] do
        seat = seat + 1
      end
      call('HSET', KEYS[6], seat, owner)
    end
    holders.write(owner, token, seat, limit, metadata)
    holders.lasts(owner, ttl)
    return seat
  end

  -- Sets how long the lease of a holder lasts. With `only_longer`, the lease is never shortened.
  function holders.lasts(owner, ttl, only_longer)
    local ends = now() + ttl * 1000
    if only_longer and tonumber(call('ZSCORE', KEYS[5], owner) or 0) >= ends then
      return
    end
    -- A server that is out of memory lets a script write only after it has removed something.
    call('ZREM', KEYS[5], '')
    call('ZADD', KEYS[5], string.format('%.0f', ends), owner)
    holders.changed = true
  end

  function holders.remove(owner)
    local _, seat = holders.find(owner)
    call('ZREM', KEYS[5], owner)
    call('HDEL', KEYS[6], owner, seat or '-')
    holders.changed = true
  end

  -- Returns a lease's remaining ms. Place 0 is the lease that expires first, and -1 the last.
  function holders.left(place)
    local found = call('ZRANGE', KEYS[5], place, place, 'WITHSCORES')
    return math.floor((found[2] - now()) / 1000)
  end

  -- Returns whether a claim can join the holders.
  function holders.fits(mode, limit)
    return mode == holders.mode and (mode == 's' or holders.count() < tonumber(limit))
  end

  -- Grants the key to the waiters at the head of its queue that fit, each for one window. Returns
  --   whether the caller may join the holders, because no waiter is ahead of it
  --   whether only waiters for hints are left
  --
  -- `asking` is the queue entry of the caller, if it has one. `presses` says that the caller fits
  -- the holders. Only then does it matter if a head that waits for a permit is still connected.
  function holders.serve(queue, asking, presses)
    local dispatcher = queue.dispatcher()
    if dispatcher.contested() then
      return true -- the queue has no order then
    elseif not holders.last then
      return false -- no token can be issued
    end
    for _ = 1, 1000 do
      local first = queue.call('ZRANGE', KEYS[4], 0, 0)
      local waiter = first and first[1]
      local mode = waiter and string.sub(waiter, 23, 23) -- 'h' is none
      if not waiter or waiter == asking or mode == 'h' then
        return true, mode == 'h'
      end
      local ttl, limit = string.match(waiter, '^(%d+)/?(%d*)', 40)
      local fits = holders.fits(mode, limit)
      local full = not fits and mode == holders.mode and not presses
      if full or not fits and dispatcher.publish(waiter) > 0 then
        return false
      end
      queue.call('ZREM', KEYS[4], waiter) -- its client is gone, or it is served
      if fits and dispatcher.publish(waiter, ' granted') > 0 then
        local token, ahead = mint(holders.last)
        if not token then
          return false
        end
        holders.last, queue.token, queue.ahead = tonumber(token), token, ahead
        limit = mode == 'p' and limit or '-'
        holders.add(string.sub(waiter, 1, 22), math.min(ttl, CONFIRM_WINDOW), token, limit, '')
      end
    end
    return false
  end

  -- Returns the remaining ms of the last lease. If the holders have changed, also writes the lock's
  -- string and makes all of their data expire at that time.
  function holders.save()
    local left = holders.left(-1) + 2 -- fractions of a ms are truncated twice
    if holders.changed then
      call('SET', KEYS[1], '\31' .. holders.mode, 'PX', left)
      call('PEXPIRE', KEYS[5], left)
      call('PEXPIRE', KEYS[6], left)
    end
    return left
  end

  if not held or #held > 2 then
    call('DEL', KEYS[5], KEYS[6]) -- they may be left over from earlier holders
  end
  if held and #held > 2 then
    local owner, limit = string.sub(held, 3, 24), string.sub(held, 25)
    local token, left = string.format('%.0f', last or 0), call('PTTL', KEYS[1])
    holders.add(owner, left, token, limit ~= '' and limit or '-', '')
    call('PEXPIRE', KEYS[5], left + 1)
    call('PEXPIRE', KEYS[6], left + 1)
  end
  -- Redis 6 lacks both BYSCORE and `REDIS_VERSION_NUM`.
  local ended = redis.REDIS_VERSION_NUM and call('ZRANGE', KEYS[5], '-inf', now(), 'BYSCORE')
    or call('ZRANGEBYSCORE', KEYS[5], '-inf', now())
  for _, owner in ipairs(ended) do
    holders.remove(owner)
  end
  return holders
end
