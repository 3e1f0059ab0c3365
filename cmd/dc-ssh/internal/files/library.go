package files

import (
	"errors"
	"net"
	"sync"

	"github.com/pkg/sftp"
)

// A library is the server of github.com/pkg/sftp, which is given one request at a time.
type library struct {
	conn    net.Conn
	reply   buffer
	serving sync.WaitGroup
	err     error // why it has stopped serving
}

func startLibrary() (*library, error) {
	ours, theirs := net.Pipe()
	server, err := sftp.NewServer(theirs)
	if err != nil {
		return nil, err
	}
	l := &library{conn: ours}
	l.serving.Go(func() { l.err = errors.Join(server.Serve(), theirs.Close()) })
	return l, nil
}

// call returns a reply that is valid until the next call. It fails for good after a malformed request.
func (l *library) call(p packet) (packet, error) {
	if err := p.writeTo(l.conn); err != nil {
		return nil, err
	}
	return l.reply.read(l.conn)
}

func (l *library) close() error {
	err := l.conn.Close()
	l.serving.Wait()
	return errors.Join(l.err, err)
}
