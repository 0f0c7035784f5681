-- A mutant that reports success without raising any counter (model b1).
return 'S' .. string.rep('1', (#KEYS - 2) / 2)
