// Package pawl provides distributed locks with fencing tokens over files, Redis, Redlock,
// PostgreSQL, MySQL, etcd and Kubernetes. It shares its locks, queues and tokens with the pawl
// command and with the other bindings of libpawl.
//
// Create one [Client] per process and URL with [Open], and run a function under a lock with
// [Client.Do]. The client renews the lock in the background. If the lock is lost, the client cancels
// the function's context and logs a warning with [log/slog].
//
// A lock alone cannot stop a paused holder from writing after it has lost the lock. Name the
// store with the option [Seal], and read from it afterwards. Then fence each write, with [DB.Fence]
// in a SQL database, [Redis.Eval] in Redis, or [Files.Replace] in a directory.
//
// The package needs no cgo. Locks on MySQL need the package example.com/pawl/mysql. The URL file:
// and the fences of directories need Linux or macOS.
//
// Test errors with [errors.Is] and the [Code] constants. Clients and locks are safe for
// concurrent use. Durations are rounded up to milliseconds.
package pawl
