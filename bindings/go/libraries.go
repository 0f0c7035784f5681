package pawl

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"reflect"
)

// SQLHandle is implemented by the transactions, connections and pools of database/sql and bun, and
// by GORM's Statement.ConnPool. For another library, write this method yourself.
type SQLHandle interface {
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
}

// PgxHandle is implemented by the transactions, connections and pools of pgx.
type PgxHandle[Tag any] interface {
	Exec(ctx context.Context, query string, args ...any) (Tag, error)
}

// GoRedisClient is implemented by the clients of go-redis, including the one for clusters.
type GoRedisClient[Command GoRedisCommand] interface {
	Eval(ctx context.Context, script string, keys []string, args ...any) Command
}

// GoRedisCommand is implemented by *redis.Cmd.
type GoRedisCommand interface {
	Result() (any, error)
}

// SQL adapts database/sql or a library that is built on it. [DB.Fence] needs a transaction.
func SQL(dialect Dialect, handle SQLHandle) DB {
	_, isTransaction := handle.(driver.Tx)
	handle = withoutStatementCache(handle)
	_, isConnection := handle.(interface{ Raw(func(any) error) error })
	exec := func(ctx context.Context, statement string) error {
		_, err := handle.ExecContext(ctx, statement)
		return err
	}
	return DB{dialect, exec, isTransaction, isConnection}
}

// withoutStatementCache bypasses GORM's PrepareStmt mode. That mode caches every statement, and
// each token gives a new one, so the cache would keep growing. Reflection avoids a dependency.
func withoutStatementCache(handle SQLHandle) SQLHandle {
	value := reflect.Indirect(reflect.ValueOf(handle))
	if !value.IsValid() || value.Type().PkgPath() != "gorm.io/gorm" {
		return handle
	}

	switch value.Type().Name() {
	case "PreparedStmtTX":
		return value.FieldByName("Tx").Interface().(SQLHandle)
	case "PreparedStmtDB":
		return value.FieldByName("ConnPool").Interface().(SQLHandle)
	}
	return handle
}

// Pgx adapts pgx's native interface. [DB.Fence] needs a transaction.
func Pgx[Tag any](handle PgxHandle[Tag]) DB {
	exec := func(ctx context.Context, statement string) error {
		_, err := handle.Exec(ctx, statement)
		return err
	}
	_, isTransaction := handle.(interface{ Rollback(context.Context) error })
	_, isConnection := handle.(interface{ IsClosed() bool })
	_, isPooledConnection := handle.(interface{ Release() })
	return DB{PostgreSQL, exec, isTransaction, isConnection || isPooledConnection}
}

// GoRedis adapts a client of go-redis. Do not pass a pipeline, which has no reply yet, and whose
// other commands would run despite a refusal.
func GoRedis[Command GoRedisCommand](client GoRedisClient[Command]) Redis {
	return func(ctx context.Context, script string, keys []string, args ...any) (any, error) {
		return client.Eval(ctx, script, keys, args...).Result()
	}
}
