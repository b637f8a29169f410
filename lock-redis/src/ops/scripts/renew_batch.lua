-- Renews many leases and returns one reply for each (guarantee T3). `scripts.rs` prepends the
-- scripts `renew` and `joint_renew` as functions of their KEYS and ARGV.
--
-- KEYS  for each claim, the keys of its script: two for an exclusive claim, otherwise six
-- ARGV  for each claim: owner token, TTL in ms, mode
-- Returns for each claim the reply of its script, or {'failed'}

local answers, key = {}, 1
for at = 1, #ARGV, 3 do
  local owner, ttl, mode = unpack(ARGV, at, at + 2)
  local script, keys, arguments = renew, 2, {owner, ttl}
  if mode ~= 'q' then
    script, keys, arguments[3] = joint_renew, 6, mode
  end
  -- Damaged data at one key must not stop the renewals of the others.
  local worked, answer = pcall(script, {unpack(KEYS, key, key + keys - 1)}, arguments)
  answers[#answers + 1] = worked and answer or {'failed'}
  key = key + keys
end
return answers
