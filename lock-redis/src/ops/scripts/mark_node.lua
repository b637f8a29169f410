-- Marks a node of a new quorum, or reports whether it is marked.
--
-- KEYS  1 mark
-- ARGV  1 the run ID to mark, or '' only to check; any other process may have lost locks
-- Returns 1 if the node is marked, and otherwise its run ID

call('LASTSAVE') -- every grant needs it, so fail on connecting if the server blocks it
if call('EXISTS', KEYS[1]) == 1 then
  return 1
end
local ours = process()
if ARGV[1] ~= ours then
  return ours
end
call('SET', KEYS[1], ours .. ' 0 0')
return 1
