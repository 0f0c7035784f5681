CREATE TABLE IF NOT EXISTS pawl_fence (
  name TEXT NOT NULL PRIMARY KEY,
  token BIGINT NOT NULL,
  backend TEXT,
  used_at BIGINT
);
