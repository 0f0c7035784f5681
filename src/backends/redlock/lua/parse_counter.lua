-- Included code that turns `counter`, the value of a counter key, into the last token of its lock.
-- If the key has expired or is damaged, the floor is a safe replacement.
counter = math.max(tonumber(counter) or floor, base)
