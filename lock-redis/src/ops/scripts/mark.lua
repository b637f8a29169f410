-- The node mark shows that a quorum node remembers its locks. A snapshot can restore the mark
-- without the leases granted after it, so the mark names the server process and becomes invalid on
-- a restart. The granting script checks it, because a check by the client could precede the
-- restart.
--
-- Its fields are the run ID, the end of the settling time in ms, and the last save in seconds.

local function process()
  return string.match(call('INFO', 'server'), 'run_id:(%x+)')
end

-- Returns how many more ms the node must withhold grants. That period lasts for `settle` ms from
-- when the node is first seen without its mark.
--
-- Fetching the run ID takes longer than the rest of the script. It is unnecessary if the mark names
-- the process that the caller is connected to and there has been no save since. A process counts
-- its start as a save, so after two seconds no later process can report the same time.
local function left_out(key, mark, settle, connected)
  local saved, millis = call('LASTSAVE'), math.floor(now() / 1000)
  local marked, settled, seen = string.match(mark or '', '^(%x+) (%d+) (%d+)$')
  if marked ~= connected or tonumber(seen) ~= saved then
    local ours = process()
    if marked ~= ours then
      settled = string.format('%.0f', millis + settle + 1)
    end
    saved = millis >= (saved + 2) * 1000 and saved or 0
    if marked ~= ours or tonumber(seen) ~= saved then
      call('SET', key, string.format('%s %s %.0f', ours, settled, saved))
    end
  end
  return tonumber(settled) - millis
end
