-- Included code that turns `counter`, the value of a counter key, into the last token of its lock.
-- If the key has expired, the floor is a safe replacement.
counter = counter and math.max(tonumber(counter), base) or floor
