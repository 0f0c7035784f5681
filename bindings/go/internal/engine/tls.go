package engine

import (
	"bytes"
	"cmp"
	"crypto"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// The values of enum host_tls_state.
const (
	tlsReady = iota
	tlsPending
	tlsBadFile
	tlsDistrusted
	tlsRejected
	tlsNotTLS
	tlsClosed
	tlsAlert
	tlsFailed
)

// tlsOptions is a struct host_tls.
type tlsOptions struct {
	name, authorities, certificate, key, protocol string
	checksChain, checksName, omitsSNI             bool
	minVersion, maxVersion                        int32
}

func loadTLSOptions(f *fields) tlsOptions {
	return tlsOptions{
		f.text(), f.text(), f.text(), f.text(), f.text(), f.flag(), f.flag(), f.flag(), f.number(), f.number(),
	}
}

// tlsFacts describes a handshake, and may be read when that has ended.
type tlsFacts struct {
	hasServer, isCertificateRequested, isCertificateSent bool
}

type badFileError struct{ error }

// config reads files, so it must run without the turn.
func (o tlsOptions) config(facts *tlsFacts) (*tls.Config, error) {
	var roots *x509.CertPool
	var identity tls.Certificate
	var err error
	if o.checksChain {
		if roots, err = loadAuthorities(o.authorities); err != nil {
			return nil, badFileError{fmt.Errorf("cannot load the CA certificates: %w", err)}
		}
	}
	if o.certificate != "" {
		if identity, err = tls.LoadX509KeyPair(o.certificate, cmp.Or(o.key, o.certificate)); err != nil {
			return nil, badFileError{fmt.Errorf(
				"cannot load the client certificate %s with an unencrypted key: %w", o.certificate, err)}
		}
	}

	config := &tls.Config{
		MinVersion: tlsVersion(cmp.Or(o.minVersion, 12)),
		MaxVersion: tlsVersion(cmp.Or(o.maxVersion, 13)),
		NextProtos: strings.Fields(o.protocol),

		// crypto/tls cannot verify a chain without the name, so VerifyConnection does both.
		InsecureSkipVerify: true,
		VerifyConnection: func(state tls.ConnectionState) error {
			facts.hasServer = true
			return o.verify(state.PeerCertificates, roots)
		},
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			facts.isCertificateRequested, facts.isCertificateSent = true, o.certificate != ""
			return &identity, nil
		},
	}
	if !o.omitsSNI {
		config.ServerName = o.name
	}
	return config, nil
}

func tlsVersion(number int32) uint16 { return tls.VersionTLS10 + uint16(number-10) }

func (o tlsOptions) verify(chain []*x509.Certificate, roots *x509.CertPool) (err error) {
	if o.checksChain {
		intermediates := x509.NewCertPool()
		for _, certificate := range chain[1:] {
			intermediates.AddCert(certificate)
		}
		_, err = chain[0].Verify(x509.VerifyOptions{Roots: roots, Intermediates: intermediates})
	}
	if err == nil && o.checksName {
		err = chain[0].VerifyHostname(o.name)
	}
	if err != nil {
		return &tls.CertificateVerificationError{UnverifiedCertificates: chain, Err: err}
	}
	return nil
}

// loadAuthorities returns nil for those of the system. It applies OpenSSL's variables itself, because
// crypto/x509 reads them only once, and not on every system.
func loadAuthorities(path string) (*x509.CertPool, error) {
	paths := []string{path}
	if path == "" {
		file, directories := os.Getenv("SSL_CERT_FILE"), os.Getenv("SSL_CERT_DIR")
		switch {
		case file == "" && directories == "":
			return nil, nil
		case isPrivileged():
			return nil, errors.New("a privileged program cannot trust SSL_CERT_FILE and SSL_CERT_DIR; unset them")
		}

		paths = []string{file}
		for _, directory := range filepath.SplitList(directories) {
			entries, _ := os.ReadDir(directory)
			for _, entry := range entries {
				paths = append(paths, filepath.Join(directory, entry.Name()))
			}
		}
		path = "SSL_CERT_FILE or SSL_CERT_DIR"
	}

	pool, found := x509.NewCertPool(), false
	for _, path := range paths {
		content, _ := os.ReadFile(path)
		found = pool.AppendCertsFromPEM(content) || found
	}
	if !found {
		return nil, fmt.Errorf("%s has no readable certificate in PEM format", path)
	}
	return pool, nil
}

// classifyTLS returns an enum host_tls_state.
func classifyTLS(err error) (state int32, reason string) {
	var distrust *tls.CertificateVerificationError
	var operation *net.OpError
	switch {
	case err == nil:
		return tlsReady, ""
	case errors.As(err, new(badFileError)):
		return tlsBadFile, err.Error()
	case errors.As(err, &distrust):
		return tlsDistrusted, strings.TrimPrefix(distrust.Err.Error(), "x509: ")
	case errors.As(err, new(tls.RecordHeaderError)):
		return tlsNotTLS, "the reply is not TLS"
	case errors.As(err, &operation) && operation.Op == "remote error":
		reason = "alert " + strings.TrimPrefix(operation.Err.Error(), "tls: ")
		if strings.Contains(reason, "certificate") {
			return tlsRejected, reason
		}
		return tlsAlert, reason
	case err == io.EOF || err == io.ErrUnexpectedEOF || status(err) != -errProtocol:
		return tlsClosed, "the server closed the connection"
	}
	return tlsFailed, strings.TrimPrefix(err.Error(), "tls: ")
}

// A tlsSession encrypts a socket. Its handshake runs in a goroutine, and takes the turn only to
// transfer bytes. Afterwards the threads of C encrypt and decrypt, and nothing blocks.
type tlsSession struct {
	conn   *tls.Conn
	facts  tlsFacts
	state  int32
	reason string

	plain bytes.Buffer
	err   error // follows plain
}

func (host) Xstart_tls(fd, address int32) {
	s, _ := lookup[*socket](fd)
	session, options := &tlsSession{state: tlsPending}, loadTLSOptions(&fields{address})
	s.tls = session

	go func() {
		carrier := &transport{Conn: s.conn, socket: s, blocks: true}
		config, err := options.config(&session.facts)
		conn := tls.Client(carrier, config)
		if err == nil {
			err = conn.Handshake()
		}

		turn.Lock()
		defer turn.Unlock()
		carrier.blocks, session.conn, session.err = false, conn, err
		session.state, session.reason = classifyTLS(err)
		s.outputErr = cmp.Or(s.outputErr, err)
		s.wake()
	}()
}

var record [16 << 10]byte

func (t *tlsSession) decrypt() (*bytes.Buffer, error) {
	for t.state == tlsReady && t.plain.Len() < bufferLimit {
		n, err := t.conn.Read(record[:])
		t.plain.Write(record[:n])
		if err == os.ErrDeadlineExceeded {
			break
		}
		t.err = err
		t.state, t.reason = classifyTLS(err)
	}
	return &t.plain, t.err
}

func (host) Xtls_state(fd, ret, size int32) int32 {
	s, _ := lookup[*socket](fd)
	s.tls.decrypt()
	if s.tls.plain.Len() > 0 {
		return tlsReady // C must first read the server's last words, which may be a refusal.
	}
	storeText(ret, size, s.tls.reason)
	return s.tls.state
}

func (host) Xtls_fact(fd, fact, ret, size int32) int32 {
	const protocol, endPoint, requested = 0, 1, 2
	s, _ := lookup[*socket](fd)
	state := s.tls.conn.ConnectionState()
	switch fact {
	case protocol:
		return storeText(ret, size, state.NegotiatedProtocol)
	case endPoint:
		return storeText(ret, size, endPointHash(state.PeerCertificates[0]))
	case requested:
		return Bool(s.tls.facts.isCertificateRequested)
	}
	return Bool(s.tls.facts.isCertificateSent)
}

// endPointHash implements tls-server-end-point of RFC 5929, section 4.1.
func endPointHash(certificate *x509.Certificate) string {
	algorithm := crypto.SHA256
	switch certificate.SignatureAlgorithm {
	case x509.SHA384WithRSA, x509.SHA384WithRSAPSS, x509.ECDSAWithSHA384:
		algorithm = crypto.SHA384
	case x509.SHA512WithRSA, x509.SHA512WithRSAPSS, x509.ECDSAWithSHA512:
		algorithm = crypto.SHA512
	case x509.PureEd25519, x509.UnknownSignatureAlgorithm:
		return ""
	}

	hash := algorithm.New()
	hash.Write(certificate.Raw)
	return string(hash.Sum(nil))
}

// A transport gives crypto/tls the buffers of a socket.
type transport struct {
	net.Conn
	socket *socket
	blocks bool // during the handshake, whose goroutine does not have the turn
}

func (t *transport) Read(data []byte) (n int, err error) {
	s := t.socket
	t.withTurn(func() {
		if t.blocks {
			s.block(func() bool { return s.input.Len() > 0 || s.inputErr != nil })
		}
		if n, _ = s.input.Read(data); n == 0 {
			err = cmp.Or(s.inputErr, os.ErrDeadlineExceeded) // after which crypto/tls can continue
		}
	})
	return n, err
}

func (t *transport) Write(data []byte) (n int, err error) {
	t.withTurn(func() { err = t.socket.write(data) })
	return len(data), err
}

// crypto/tls sets a deadline around close_notify, which would also end the socket's other output.
func (t *transport) SetWriteDeadline(time.Time) error { return nil }

func (t *transport) withTurn(function func()) {
	if t.blocks {
		Call(func(*Thread) { function() })
	} else {
		function()
	}
}
