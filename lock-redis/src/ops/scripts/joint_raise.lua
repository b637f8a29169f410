-- Raises the fencing token of a reader or permit, if this owner holds the key in that mode
-- (guarantees E3, Q1).
--
-- KEYS  1 lock   2 fence   3 tombstone of this owner   4 queue   5 ends   6 records
-- ARGV  1 owner token   2 fencing token   3 mode
-- Returns {'granted', fencing token, seat or '-'} | {'lost'} | {'fence', why}

local stored = call('MGET', KEYS[1], KEYS[2])
if not is_joint(stored[1]) then
  return {'lost'}
end
local last, mark = read(stored[2], KEYS[2])
if not last then
  return {'fence', mark}
end
local holders = open_holders(stored[1], last)
local token, seat, limit, metadata = holders.find(ARGV[1])
if not token or holders.mode ~= ARGV[3] then
  return {'lost'}
end
local left = holders.save()
if tonumber(token) < tonumber(ARGV[2]) then
  token = ARGV[2]
  holders.write(ARGV[1], token, seat, limit, metadata)
end
if last < tonumber(token) then
  keep(KEYS[2], token, mark, left, math.max(0, math.ceil((token - now()) / 1000)))
end
return {'granted', token, seat}
