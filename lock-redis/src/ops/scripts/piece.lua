-- One step on a single key of a lock, for use while its cluster slot is being migrated. `split.rs`
-- explains the order of the steps, and `holders.lua` describes the keys of readers and permits.
--
-- KEYS  1 the key that the step is about
-- ARGV  1 the name of the step, followed by its arguments

local key, steps = KEYS[1], {}

-- Lock key: sets the remaining time of an exclusive lease. Returns 1 if this owner holds it.
function steps.renew(owner, ttl)
  local held = call('MGET', key)[1]
  return held and string.sub(held, 1, 22) == owner and call('PEXPIRE', key, ttl) or 0
end

-- `ends`: sets the remaining time of a reader or permit. Returns 1 if its lease was still running.
function steps.renew_lease(owner, ttl)
  if tonumber(call('ZSCORE', key, owner) or 0) <= now() then
    return 0
  end
  call('ZREM', key, '') -- a server that is out of memory allows writes after a removal
  call('ZADD', key, string.format('%.0f', now() + ttl * 1000), owner)
  lengthen(key, ttl + 2)
  return 1
end

-- Lock key: keeps it for a renewed lease. Returns 1 if it is held in this mode.
function steps.keep_lock(mode, ttl)
  if call('MGET', key)[1] ~= '\31' .. mode then
    return 0
  end
  lengthen(key, ttl + 2)
  return 1
end

-- `records`: keeps them for a renewed lease. Returns {fencing token, seat or '-'}, or {} if this
-- owner has no record.
function steps.keep_record(owner, ttl)
  local record = call('HGET', key, owner)
  if not record then
    return {}
  end
  lengthen(key, ttl + 2)
  return {string.match(record, '^(%d+) (%S+)')}
end

-- Fence: keeps it beyond a renewed lease, and returns it.
function steps.keep_fence(_, ttl)
  lengthen(key, ttl + FENCE_OUTLIVES)
  return call('MGET', key)[1]
end

-- Lock key or fence: returns {value or false, ms left}.
function steps.read()
  return {call('MGET', key)[1], call('PTTL', key)}
end

-- Queue: returns its length.
function steps.count()
  return tonumber(redis.pcall('ZCARD', key)) or 0
end

-- `ends`: returns {number of live holders, up to `max` owners, their ms left}.
function steps.leases(max)
  local ended = #call('ZRANGE', key, '-inf', now(), 'BYSCORE')
  local listed, owners, left = call('ZRANGE', key, ended, ended + max - 1, 'WITHSCORES'), {}, {}
  for at = 1, #listed, 2 do
    owners[#owners + 1] = listed[at]
    left[#left + 1] = math.floor((listed[at + 1] - now()) / 1000)
  end
  return {call('ZCARD', key) - ended, owners, left}
end

-- `records`: returns the records of these owners.
function steps.records(...)
  return call('HMGET', key, ...)
end

return steps[ARGV[1]](unpack(ARGV, 2))
