module accounts

go 1.24.0

require (
	example.com/pawl v0.0.0
	github.com/jackc/pgx/v5 v5.8.0
)

replace example.com/pawl => ./pawl
