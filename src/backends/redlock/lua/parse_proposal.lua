-- Included code that finds this instance's proposal for the caller.
--
-- Requires:
--   grant, meta, and owned, which says whether the grant belongs to the caller
-- Defines:
--   proposal  a number, or false if there is no valid one
local proposal = owned and tonumber(string.sub(grant, 1, RESP_TOKEN_LEN))

-- A proposal up to the cutoff comes from an old snapshot (model h4).
if proposal and proposal <= tonumber(string.sub(meta, META_CUTOFF_OFFSET + 1, META_CUTOFF_END)) then
  proposal = false
end
