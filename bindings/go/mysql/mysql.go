// Package mysql enables the URLs mysql: and mariadb: in package pawl. Import it for this effect:
//
//	import _ "example.com/pawl/mysql"
//
// A fence in a MySQL database does not need it.
package mysql

import (
	"context"
	"database/sql/driver"
	"errors"
	"net"

	"example.com/pawl/internal/engine"
	"github.com/go-sql-driver/mysql"
)

func init() { engine.MySQL = adapter{} }

type adapter struct{}

func (adapter) Connect(ctx context.Context, login engine.Login) (driver.Conn, error) {
	config := mysql.NewConfig()
	config.User, config.Passwd, config.DBName = login.User, login.Password, login.Database
	config.Net = login.Network // The driver logs in differently on a Unix socket.
	config.DialFunc = func(ctx context.Context, _, _ string) (net.Conn, error) { return login.Dial(ctx) }
	config.TLS = login.TLS
	config.AllowFallbackToPlaintext = !login.RequiresTLS
	config.AllowCleartextPasswords = login.SendsClearPassword
	config.ClientFoundRows = true
	config.Logger = &mysql.NopLogger{}

	connector, err := mysql.NewConnector(config)
	if err != nil {
		return nil, err
	}
	return connector.Connect(ctx)
}

func (adapter) Describe(err error) (number int32, text string) {
	const forbiddenPlugin, missingPlugin = 5010, 2059

	var refusal *mysql.MySQLError
	switch {
	case errors.As(err, &refusal):
		return int32(refusal.Number), refusal.Message
	case errors.Is(err, mysql.ErrNoTLS):
		return engine.TLSFailed, "the server does not support TLS"
	case errors.Is(err, mysql.ErrCleartextPassword), errors.Is(err, mysql.ErrOldPassword):
		return forbiddenPlugin, "the server asks for an unsafe way to log in"
	case errors.Is(err, mysql.ErrUnknownPlugin):
		return missingPlugin, "Go's driver lacks the account's authentication plugin"
	}
	return 0, ""
}
