-- Reports what a restarted server knows about a key, without side effects. See `recall.rs`.
--
-- KEYS  1 lock   2 fence   3 this provider's note, which `refuse.lua` writes
-- Returns {the time in ms, the last fencing token or 0, PTTL of the lock,
--   1 if it is an exclusive lock of ours, the token and the end of the lease in the note or 0, 0}

local stored = call('MGET', KEYS[1], KEYS[2], KEYS[3])
local held = stored[1] or ''
local exclusive = string.byte(held, 23) == 31 and string.byte(held) ~= 31
local token, ends = string.match(stored[3] or '', '^(%d+) (%d+)$')
return {
  math.floor(now() / 1000), read(stored[2], KEYS[2]) or 0, call('PTTL', KEYS[1]),
  exclusive and 1 or 0, tonumber(token) or 0, tonumber(ends) or 0,
}
