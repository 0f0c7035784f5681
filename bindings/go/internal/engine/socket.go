package engine

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"strings"
	"syscall"
	"time"
)

const (
	bufferLimit = 256 << 10 // for each direction

	// A closed socket has this long to send the rest of its output.
	lingerLimit = time.Second
)

// The values of enum host_option.
const (
	optionNonblocking = iota
	optionKeepAlive
	optionKeepAliveIdle
	optionKeepAliveInterval
	optionKeepAliveCount
	optionUserTimeout
	optionAbortOnClose
	optionCount
)

type socket struct {
	queue
	options    [optionCount]int32
	cancelDial context.CancelFunc
	conn       net.Conn
	raw        syscall.RawConn
	tls        *tlsSession
	isClosed   bool

	input     bytes.Buffer
	inputErr  error // follows the input; also the reason why there is no connection
	isWatched bool  // a goroutine is waiting for input

	output    []byte // what the system has not accepted yet
	outputErr error
	isWriting bool
}

func (host) Xsocket() int32 { return install(&socket{}) }

// --- connecting ---

// endpoint converts the arguments of host_connect.
func endpoint(address string, port int32) (network, name string) {
	if port < 0 {
		return "unix", address
	}
	ip, _ := netip.ParseAddr(address)
	return "tcp", netip.AddrPortFrom(ip, uint16(port)).String()
}

func (host) Xconnect(fd, address, port int32) int32 {
	network, name := endpoint(loadText(address), port)
	return with(fd, func(s *socket) int32 {
		var ctx context.Context
		ctx, s.cancelDial = context.WithCancel(context.Background())
		go s.dial(ctx, network, name)

		if network == "tcp" && s.options[optionNonblocking] != 0 {
			return -errInProgress
		}
		s.block(func() bool { return s.events() != 0 })
		return s.connectResult()
	})
}

func (s *socket) dial(ctx context.Context, network, name string) {
	conn, err := (&net.Dialer{KeepAlive: -1}).DialContext(ctx, network, name)

	turn.Lock()
	defer turn.Unlock()
	s.wake()
	switch {
	case err != nil:
		s.inputErr, s.outputErr = err, err
	case s.isClosed:
		conn.Close()
	default:
		s.conn = conn
		s.raw, _ = conn.(syscall.Conn).SyscallConn()
		s.applyOptions()
	}
}

func (s *socket) connectResult() int32 {
	if s.conn != nil {
		return 0
	}
	return status(s.outputErr)
}

func (host) Xconnect_result(fd int32) int32 { return with(fd, (*socket).connectResult) }

func (host) Xset_option(fd, option, value int32) {
	if s, found := lookup[*socket](fd); found {
		s.options[option] = value
		s.applyOptions()
	} else if s, found := lookup[*sqlSession](fd); found && option == optionAbortOnClose {
		s.aborts = value != 0
	}
}

func (s *socket) applyOptions() {
	conn, isTCP := s.conn.(*net.TCPConn)
	if !isTCP {
		return
	}

	// A negative value keeps the system's default.
	setting := func(option int) int {
		if s.options[option] == 0 {
			return -1
		}
		return int(s.options[option])
	}
	conn.SetKeepAliveConfig(net.KeepAliveConfig{
		Enable:   s.options[optionKeepAlive] != 0,
		Idle:     time.Duration(setting(optionKeepAliveIdle)) * time.Second,
		Interval: time.Duration(setting(optionKeepAliveInterval)) * time.Second,
		Count:    setting(optionKeepAliveCount),
	})
	s.raw.Control(func(fd uintptr) { setUserTimeout(fd, int(s.options[optionUserTimeout])) })
	if s.options[optionAbortOnClose] != 0 {
		conn.SetLinger(0)
	}
}

func (host) Xaddress(fd, remote, ret, size int32) int32 {
	return with(fd, func(s *socket) int32 {
		if s.conn == nil {
			return -errNotConnected
		}

		address := s.conn.LocalAddr()
		if remote != 0 {
			address = s.conn.RemoteAddr()
		}
		if tcp, isTCP := address.(*net.TCPAddr); isTCP {
			storeText(ret, size, tcp.IP.String())
			return int32(tcp.Port)
		}
		return storeText(ret, size, "")
	})
}

func (host) Xkeepalive_silence(fd int32) (ms int32) {
	if s, found := lookup[*socket](fd); found && s.conn != nil {
		s.raw.Control(func(fd uintptr) { ms = keepAliveSilence(fd) })
	}
	return ms
}

func (host) Xresolve(name, ret, size int32) int32 {
	var addresses []netip.Addr
	var err error
	outside(func() {
		addresses, err = net.DefaultResolver.LookupNetIP(context.Background(), "ip", loadText(name))
	})

	var failure *net.DNSError
	if errors.As(err, &failure) && !failure.IsNotFound {
		return -errAgain
	} else if err != nil {
		return -errNotFound
	}

	// A truncated address could be that of another host.
	var list string
	for _, address := range addresses {
		if longer := list + " " + address.Unmap().String(); len(longer) < int(size) {
			list = longer
		}
	}
	return storeText(ret, size, strings.TrimSpace(list))
}

// --- waiting ---

func (s *socket) events() (events uint16) {
	switch {
	case s.conn == nil && s.inputErr == nil:
		return 0
	case s.conn == nil || s.isClosed:
		return pollRead | pollWrite | pollError
	case s.tls != nil && s.tls.state == tlsPending:
		return 0
	}

	buffer, err := s.plainInput()
	if buffer.Len() > 0 {
		events |= pollRead
	}
	if err != nil || s.inputErr != nil {
		events |= pollRead | pollPeerClosed
	}
	if len(s.output) < bufferLimit {
		events |= pollWrite
	}
	return events
}

func (s *socket) wantsInput() bool {
	return s.conn != nil && !s.isClosed && s.inputErr == nil && s.input.Len() < bufferLimit
}

// addInput takes the result of a read.
func (s *socket) addInput(data []byte, err error) {
	s.input.Write(data)
	if s.inputErr == nil {
		s.inputErr = err
	}
}

// block waits until the condition holds.
func (s *socket) block(condition func() bool) {
	for t := current; !condition(); s.remove(t) {
		s.add(t)
		t.sleep(never, s)
	}
}

// claim returns true if the caller must now call watch.
func (s *socket) claim() bool {
	if !readsDirectly || s.isWatched || !s.wantsInput() {
		return false
	}
	s.isWatched = true
	return true
}

// watch sleeps in the network poller until there is input, the limit has passed, or interrupt is called.
func (s *socket) watch(t *Thread, limit time.Duration) {
	var deadline time.Time
	if limit != never {
		deadline = time.Now().Add(limit)
	}
	s.conn.SetReadDeadline(deadline)
	outside(s.awaitInput)

	s.isWatched = false
	s.wakeAllBut(t) // Another thread may have relied on this one.
}

func (s *socket) interrupt() { s.conn.SetReadDeadline(time.Unix(1, 0)) }

func (s *socket) watchInBackground() {
	if s.isWatched || !s.wantsInput() {
		return
	}

	s.isWatched = true
	s.conn.SetReadDeadline(time.Time{})
	go func() {
		s.awaitInput()

		turn.Lock()
		defer turn.Unlock()
		s.isWatched = false
		s.wake()
		if !readsDirectly {
			s.watchInBackground()
		}
	}()
}

// --- input and output ---

// plainInput returns the input without TLS, and the error that follows it.
func (s *socket) plainInput() (*bytes.Buffer, error) {
	if s.tls != nil {
		return s.tls.decrypt()
	}
	return &s.input, s.inputErr
}

func (host) Xrecv(fd, ret, size int32) int32 {
	return with(fd, func(s *socket) int32 {
		if s.events()&pollRead == 0 {
			s.refresh()
		}
		if s.options[optionNonblocking] == 0 {
			s.block(func() bool { return s.events()&pollRead != 0 })
		}

		buffer, err := s.plainInput()
		switch {
		case buffer.Len() > 0:
			n, _ := buffer.Read(bytesAt(ret, size))
			return int32(n)
		case err == nil:
			return -errAgain
		case err == io.EOF || err == io.ErrUnexpectedEOF:
			return 0
		}
		return status(err)
	})
}

func (host) Xsend(fd, data, size int32) int32 {
	return with(fd, func(s *socket) int32 {
		switch {
		case s.outputErr != nil:
			return status(s.outputErr)
		case s.conn == nil || len(s.output) >= bufferLimit:
			return -errAgain
		case s.tls != nil:
			n, err := s.tls.conn.Write(bytesAt(data, size))
			return count(n, err)
		}
		return count(int(size), s.write(bytesAt(data, size)))
	})
}

// write never blocks. A goroutine sends what the system does not accept at once.
func (s *socket) write(data []byte) error {
	if !s.isWriting && s.outputErr == nil {
		data, s.outputErr = s.writeDirectly(data)
	}
	if len(data) == 0 || s.outputErr != nil {
		return s.outputErr
	}

	s.output = append(s.output, data...)
	if !s.isWriting {
		s.isWriting = true
		go s.flush()
	}
	return nil
}

func (s *socket) flush() {
	turn.Lock()
	for len(s.output) > 0 && s.outputErr == nil {
		data := s.output
		turn.Unlock()
		n, err := s.conn.Write(data)
		turn.Lock()

		s.output, s.outputErr = s.output[n:], err
		s.wake()
	}
	s.output, s.isWriting = nil, false
	isClosed := s.isClosed
	turn.Unlock()

	if isClosed {
		s.conn.Close()
	}
}

// --- closing ---

func (host) Xshutdown(fd int32) {
	if d, found := lookup[interface{ shutdown() }](fd); found {
		d.shutdown()
	}
}

func (s *socket) close() { s.shutdown() }

func (s *socket) shutdown() {
	if s.isClosed {
		return
	}
	aborts := s.options[optionAbortOnClose] != 0
	if s.tls != nil && s.tls.state == tlsReady && !aborts {
		s.tls.conn.CloseWrite()
	}

	s.isClosed = true
	s.addInput(nil, io.EOF)
	s.wake()
	if s.cancelDial != nil {
		s.cancelDial()
	}

	switch {
	case s.conn == nil:
	case s.isWriting && !aborts:
		s.conn.SetWriteDeadline(time.Now().Add(lingerLimit))
	default:
		outside(func() { s.conn.Close() }) // waits for awaitInput, which needs the turn
	}
}
