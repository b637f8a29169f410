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

-- Returns the lowest free seat, which is no larger than the `count` of live permits. Each seat that
-- is read costs time, so the search takes growing steps and stops early.
local function lowest_seat(count)
  local first = 0
  while true do
    local seats = {}
    for seat = first, math.max(first, math.min(2 * first + 15, count)) do
      seats[#seats + 1] = string.format('%d', seat)
    end
    for place, owner in ipairs(call('HMGET', KEYS[6], unpack(seats))) do
      if not owner then
        return seats[place]
      end
    end
    first = first + #seats
  end
end

-- Removes an owner's lease, record and seat. Returns whether it had a record.
local function remove_holder(owner, mode)
  local record = mode == 'p' and call('HGET', KEYS[6], owner)
  call('ZREM', KEYS[5], owner)
  return call('HDEL', KEYS[6], owner, record and string.match(record, '^%d+ (%S+)') or '-') > 0
end

-- Makes the holders' data expire in `left` ms. Given a mode, also writes the lock's string.
local function expire_holders(left, mode)
  left = string.format('%.0f', left)
  if mode then
    call('SET', KEYS[1], '\31' .. mode, 'PX', left)
  end
  call('PEXPIRE', KEYS[5], left)
  call('PEXPIRE', KEYS[6], left)
end

-- Removes expired holders, and returns the others. `last` is the last fencing token, or nil if the
-- fence is damaged. If `held` is nil, the caller has just written the string of a free key for its
-- first holder, which has this `mode`.
--
-- Constant arguments of commands are strings, because the server is slow to format numbers.
local function open_holders(held, last, mode)
  local holders = { mode = held and string.sub(held, 2, 2) or mode, last = last }
  local count -- nil until it is known
  local latest -- when the last lease ends, if that is known without a command
  local changed

  function holders.count()
    count = count or call('ZCARD', KEYS[5])
    return count
  end

  -- Returns an owner's token, seat, limit and metadata, or nothing if it is not a holder.
  function holders.find(owner)
    local record = call('ZSCORE', KEYS[5], owner) and call('HGET', KEYS[6], owner)
    if record then
      return string.match(record, '^(%d+) (%S+) ([^\31]+)\31(.*)$')
    end
  end

  -- Writes an owner's record, and any further fields and values.
  function holders.write(owner, token, seat, limit, metadata, ...)
    local record = token .. ' ' .. seat .. ' ' .. limit .. '\31' .. metadata
    call('HSET', KEYS[6], owner, record, ...)
  end

  -- Adds a holder whose lease lasts for `ttl` ms, and returns its seat. The record comes first, so
  -- that a server that is out of memory rejects the grant.
  function holders.add(owner, ttl, token, limit, metadata)
    local is_first = holders.count() == 0
    local seat = '-'
    if holders.mode == 'p' then
      seat = is_first and '0' or lowest_seat(count)
      holders.write(owner, token, seat, limit, metadata, seat, owner)
    else
      holders.write(owner, token, seat, limit, metadata)
    end
    local ends = now() + ttl * 1000
    count = count + call('ZADD', KEYS[5], string.format('%.0f', ends), owner)
    latest = is_first and ends or nil
    changed = true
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
    latest = nil
    changed = true
  end

  function holders.remove(owner)
    remove_holder(owner, holders.mode)
    count = nil
    latest = nil
    changed = true
  end

  -- Returns a lease's remaining ms. Place '0' is the lease that expires first, and '-1' the last.
  function holders.left(place)
    local ends = place == '-1' and latest or call('ZRANGE', KEYS[5], place, place, 'WITHSCORES')[2]
    return math.floor((ends - now()) / 1000)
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
      local first = queue.call('ZRANGE', KEYS[4], '0', '0')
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
    local left = holders.left('-1') + 2 -- fractions of a ms are truncated twice
    if changed then
      local has_string = not held and holders.count() == 1
      expire_holders(left, not has_string and holders.mode)
    end
    return left
  end

  if not held or #held > 2 then
    call('DEL', KEYS[5], KEYS[6]) -- they may be left over from earlier holders
    count = 0
  end
  if not held then
    return holders
  elseif #held > 2 then
    local owner, limit = string.sub(held, 3, 24), string.sub(held, 25)
    local token, left = string.format('%.0f', last or 0), call('PTTL', KEYS[1])
    holders.add(owner, left, token, limit ~= '' and limit or '-', '')
    expire_holders(left + 1)
  end
  local time = string.format('%.0f', now())
  -- Redis 6 lacks both BYSCORE and `REDIS_VERSION_NUM`.
  local ended = redis.REDIS_VERSION_NUM and call('ZRANGE', KEYS[5], '-inf', time, 'BYSCORE')
    or call('ZRANGEBYSCORE', KEYS[5], '-inf', time)
  for _, owner in ipairs(ended) do
    holders.remove(owner)
  end
  return holders
end
