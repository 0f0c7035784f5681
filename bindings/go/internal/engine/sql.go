package engine

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"database/sql/driver"
	"errors"
	"fmt"
	"io"
	"net"
	"regexp"
	"time"
)

// MySQL is set by the package example.com/pawl/mysql, so that other programs do not link the driver.
var MySQL interface {
	Connect(ctx context.Context, login Login) (driver.Conn, error)

	// Describe returns libmariadb's number for an error of the driver or the server, or 0.
	Describe(err error) (number int32, text string)
}

// A Login has the settings of a connection to MySQL.
type Login struct {
	Network                  string
	Dial                     func(context.Context) (net.Conn, error)
	User, Password, Database string
	TLS                      *tls.Config // nil for plain text
	RequiresTLS              bool
	SendsClearPassword       bool
}

// Error numbers of libmariadb.
const (
	cannotConnect = 2002
	serverLost    = 2013
	TLSFailed     = 2026
)

// A sqlSession runs one call of the driver at a time, in a goroutine. Like a socket, it is readable
// when the call has a result, or when the server has closed an idle connection.
type sqlSession struct {
	queue
	ctx    context.Context
	cancel context.CancelFunc
	socket net.Conn
	aborts bool

	isBusy, isReadable bool

	// Only the goroutine of a call uses these while the session is busy.
	conn   driver.Conn
	facts  tlsFacts
	result sqlResult
}

type sqlResult struct {
	err                             error
	affectedRows, insertID, columns int64
	cells                           []*string
}

func (host) Xsql_available() int32 { return Bool(MySQL != nil) }

func (host) Xsql_open() int32 {
	s := &sqlSession{}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return install(s)
}

func sessionOf(fd int32) *sqlSession { return table[fd].(*sqlSession) }

func (s *sqlSession) events() uint16 { return pollWrite | uint16(Bool(s.isReadable))*pollRead }

func (s *sqlSession) refresh() {
	if !s.isBusy && s.conn != nil && s.conn.(driver.SessionResetter).ResetSession(s.ctx) != nil {
		s.isReadable = true
	}
}

func (s *sqlSession) start(call func(*sqlResult) error) {
	s.isBusy = true
	go func() {
		s.result = sqlResult{}
		s.result.err = call(&s.result)

		turn.Lock()
		defer turn.Unlock()
		s.isBusy, s.isReadable = false, true
		s.wake()
		if s.ctx.Err() != nil && s.conn != nil {
			go s.conn.Close()
		}
	}()
}

func (host) Xsql_connect(fd, address int32) {
	s, f := sessionOf(fd), &fields{address}
	network, name := endpoint(f.text(), f.number())
	login := Login{Network: network, User: f.text(), Password: f.text(), Database: f.text()}
	usesTLS := f.flag()
	login.SendsClearPassword = f.flag()
	options := loadTLSOptions(f)
	login.RequiresTLS = options.checksChain

	login.Dial = func(ctx context.Context) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, name)
		turn.Lock()
		defer turn.Unlock()
		s.socket = conn
		return conn, err
	}
	s.start(func(*sqlResult) (err error) {
		if usesTLS {
			login.TLS, err = options.config(&s.facts)
		}
		if err == nil {
			s.conn, err = MySQL.Connect(s.ctx, login)
		}
		return err
	})
}

// The driver reports either rows or their count, so it must know which to expect. After a wrong
// choice, session.c refuses the reply.
var returnsRows = regexp.MustCompile(`^(SET STATEMENT \w+ = \d+ FOR )?\(?(SELECT|SHOW)\b`)

// shutdown interrupts a statement by closing the socket, so a statement needs no context.
func (host) Xsql_query(fd, address int32) {
	s, statement := sessionOf(fd), loadText(address)
	s.start(func(result *sqlResult) error {
		if returnsRows.MatchString(statement) {
			return result.query(s.conn, statement)
		}
		return result.exec(s.conn, statement)
	})
}

func (r *sqlResult) exec(conn driver.Conn, statement string) error {
	result, err := conn.(driver.ExecerContext).ExecContext(context.Background(), statement, nil)
	if err == nil {
		r.affectedRows, _ = result.RowsAffected()
		r.insertID, _ = result.LastInsertId()
	}
	return err
}

func (r *sqlResult) query(conn driver.Conn, statement string) error {
	rows, err := conn.(driver.QueryerContext).QueryContext(context.Background(), statement, nil)
	if err != nil {
		return err
	}
	defer rows.Close()

	row := make([]driver.Value, len(rows.Columns()))
	r.columns = int64(len(row))
	for err = rows.Next(row); err == nil; err = rows.Next(row) {
		for _, value := range row {
			r.cells = append(r.cells, cellText(value))
		}
	}
	if err == io.EOF {
		return nil
	}
	return err
}

func cellText(value driver.Value) *string {
	var text string
	switch value := value.(type) {
	case nil:
		return nil
	case []byte:
		text = string(value)
	default:
		text = fmt.Sprint(value)
	}
	return &text
}

func (host) Xsql_finish(fd, ret, size int32) int32 {
	s := sessionOf(fd)
	s.isReadable = false
	if s.result.err == nil {
		return 0
	}

	number, text := describeSQL(s.result.err)
	s.isReadable = number == serverLost
	storeText(ret, size, text)
	return number
}

// describeSQL uses the words by which session.c recognizes the failures of libmariadb.
func describeSQL(err error) (number int32, text string) {
	if number, text = MySQL.Describe(err); number != 0 {
		return number, text
	}

	var operation *net.OpError
	switch state, reason := classifyTLS(err); {
	case errors.As(err, &operation) && operation.Op == "dial":
		return cannotConnect, operation.Err.Error()
	case errors.As(err, new(x509.HostnameError)):
		return TLSFailed, "Hostname verification failed"
	case state == tlsDistrusted:
		return TLSFailed, "the server's certificate was not accepted: " + reason
	case state == tlsBadFile || state == tlsRejected || state == tlsAlert:
		return TLSFailed, reason
	}
	return serverLost, err.Error()
}

func (host) Xsql_number(fd, which int32) int64 {
	s := sessionOf(fd)
	rows := int64(len(s.result.cells)) / cmp.Or(s.result.columns, 1)
	return [...]int64{
		s.result.affectedRows, s.result.insertID, s.result.columns, rows, int64(Bool(s.facts.hasServer)),
	}[which]
}

func (host) Xsql_cell(fd, index, ret, size int32) int32 {
	if cell := sessionOf(fd).result.cells[index]; cell != nil {
		return storeText(ret, size, *cell)
	}
	return -1
}

// shutdown closes the socket before it returns, so that no statement is sent afterwards.
func (s *sqlSession) shutdown() {
	if conn, isTCP := s.socket.(*net.TCPConn); isTCP && s.aborts {
		conn.SetLinger(0)
	}
	if s.socket != nil {
		s.socket.Close()
	}
	s.cancel()
	s.isReadable = true
}

func (s *sqlSession) close() {
	if s.isBusy || s.conn == nil {
		s.shutdown()
		return
	}

	// The server would log a connection that ends without a farewell.
	s.socket.SetDeadline(time.Now().Add(lingerLimit))
	outside(func() { s.conn.Close() })
	s.cancel()
}
