-- Acquires and releases many exclusive locks (guarantee T4). It has the effect of `acquire.lua`
-- and `release.lua` in their ordinary cases, and skips every other operation without changing it.
--
-- KEYS  for each acquisition: lock, fence, tombstone
--       for each release: lock, fence
--       for each acquisition: queue
--       the node mark, if a node of a quorum has one and there are acquisitions
-- ARGV  the number of acquisitions, the number of releases
--       for each acquisition: the value of the lock, TTL in ms
--       for each release: owner token
--       the minimum for a new fencing token, or 0
--       with a node mark: the last two arguments of `acquire.lua`
-- No lock appears twice. Returns one string, which is much cheaper to parse than an array. It has a
-- word for each operation, or '-' if that was skipped:
--   for each acquisition: the fencing token | 'h' and the ms left to another owner of ours
--   for each release: 'r'

local acquisitions, releases = tonumber(ARGV[1]), tonumber(ARGV[2])
local queues, rest = 3 * acquisitions + 2 * releases, 2 * acquisitions + releases + 3
local stored = call('MGET', unpack(KEYS, 1, queues)) -- another type reads as absent
local replies = {}

-- A missing fence says nothing about waiters, and may be data of another type. One command usually
-- shows that all such keys are simply new.
local unknown = {}
for n = 1, acquisitions do
  if not stored[3 * n - 1] then
    unknown[#unknown + 1] = KEYS[3 * n - 1]
    unknown[#unknown + 1] = KEYS[queues + n]
  end
end
local all_new = #unknown == 0 or call('EXISTS', unpack(unknown)) == 0

-- A node without its mark may have forgotten its grants. Writing the mark fails if the server is out
-- of memory, which must not stop the releases.
local node, may_grant = KEYS[queues + acquisitions + 1], acquisitions > 0
if node then
  local ok, left = pcall(left_out, node, call('MGET', node)[1], ARGV[rest + 1], ARGV[rest + 2])
  may_grant = ok and left <= 0
end

-- Tokens only have to increase per key, so all grants share one. Formatting numbers is slow.
local token, ahead
if may_grant then
  token, ahead = mint(0, ARGV[rest])
end
local number = tonumber(token)
local ttl, fence_ttl

for n = 1, acquisitions do
  local at, value = 3 * n - 2, ARGV[2 * n + 1]
  local held, fence, reply = stored[at], stored[at + 1], '-'
  local last, mark
  if fence then
    last, mark = read(fence)
  elseif not held and (all_new or call('EXISTS', KEYS[at + 1], KEYS[queues + n]) == 0) then
    last, mark = 0, ''
  end
  if last and not stored[at + 2] then
    if held then
      local is_ours = string.byte(held, 23) == 31
      local is_contested = string.find(mark, '^%*%d')
      if may_grant and is_ours and not is_contested and string.sub(held, 1, 22) ~= string.sub(value, 1, 22) then
        reply = string.format('h%.0f', call('PTTL', KEYS[at]))
      end
    elseif mark == '' and token and last < number then
      if ttl ~= ARGV[2 * n + 2] then
        ttl = ARGV[2 * n + 2]
        fence_ttl = string.format('%.0f', ttl + FENCE_OUTLIVES + ahead)
      end
      -- A server that is out of memory rejects this, but must still run the releases.
      local set = redis.pcall('SET', KEYS[at], value, 'NX', 'PX', ttl)
      if set and set.ok then
        call('SET', KEYS[at + 1], token, 'PX', fence_ttl)
        reply = token
      end
    end
  end
  replies[n] = reply
end

-- Releases come last, because a script that has written anything is exempt from the memory limit.
local released, argument = {}, 2 * acquisitions + 3
for at = 3 * acquisitions + 1, queues, 2 do
  local held, reply = stored[at], '-'
  -- A fence that is only a number has no mark, so there are no waiters.
  if held and string.sub(held, 1, 22) == ARGV[argument] and tonumber(stored[at + 1]) then
    released[#released + 1], reply = KEYS[at], 'r'
  end
  replies[#replies + 1], argument = reply, argument + 1
end
if #released > 0 then
  call('DEL', unpack(released))
end
return table.concat(replies, ' ')
