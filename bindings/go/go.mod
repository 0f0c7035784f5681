module example.com/pawl

go 1.24.0

require (
	github.com/go-sql-driver/mysql v1.9.3
	golang.org/x/sys v0.38.0
)

require filippo.io/edwards25519 v1.1.0 // indirect
