-- Sets the remaining time of a reader or permit, if this owner holds the key in that mode
-- (guarantees M2, M4, T2).
--
-- KEYS  1 lock   2 fence   3, 4 unused   5 ends   6 records
-- ARGV  1 owner token   2 TTL in ms   3 mode
-- Returns {'granted', fencing token, seat or '-'} | {'lost'}

local stored = call('MGET', KEYS[1], KEYS[2])
if not is_joint(stored[1]) then
  return {'lost'}
end
local holders = open_holders(stored[1], (read(stored[2], KEYS[2])))
local token, seat = holders.find(ARGV[1])
if not token or holders.mode ~= ARGV[3] then
  return {'lost'}
end
holders.lasts(ARGV[1], tonumber(ARGV[2]))
lengthen(KEYS[2], holders.save() + FENCE_OUTLIVES)
return {'granted', token, seat}
