package proxy

import (
	"encoding/binary"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"strings"
	"time"
)

const (
	maxUpstreams    = 3               // as in the C library
	upstreamTimeout = 2 * time.Second // for each of them
	streamTimeout   = 10 * time.Second
)

// askUpstream passes a query on to the host's name servers. It reads their list each time, since that may change.
func (p *proxy) askUpstream(network string, query []byte) (answer []byte, err error) {
	conf, _ := os.ReadFile(p.Egress.ResolverFile)
	for _, server := range nameServers(string(conf)) {
		if answer, err = exchange(network, server, query); err == nil {
			break
		}
	}
	return answer, err
}

// nameServers reads resolv.conf(5).
func nameServers(conf string) (servers []netip.AddrPort) {
	for line := range strings.Lines(conf) {
		if words := strings.Fields(line); len(words) > 1 && words[0] == "nameserver" && len(servers) < maxUpstreams {
			if address, err := netip.ParseAddr(words[1]); err == nil {
				servers = append(servers, netip.AddrPortFrom(address, ResolverPort))
			}
		}
	}
	if servers == nil {
		return []netip.AddrPort{netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), ResolverPort)}
	}
	return servers
}

func exchange(network string, server netip.AddrPort, query []byte) (answer []byte, err error) {
	c, err := net.DialTimeout(network, server.String(), upstreamTimeout)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(upstreamTimeout))
	if network == "tcp" {
		if err = writeMessage(c, query); err == nil {
			answer, err = readMessage(c)
		}
	} else if _, err = c.Write(query); err == nil {
		answer = make([]byte, maxPacketBytes)
		var n int
		n, err = c.Read(answer)
		answer = answer[:n]
	}
	if err == nil && (len(answer) < 2 || [2]byte(answer) != [2]byte(query)) {
		err = errors.New("the answer has another id")
	}
	return answer, err
}

// answerStream serves DNS over TCP, which resolvers use for long answers.
func (p *proxy) answerStream(c *net.TCPConn) {
	flushOnClose(c)
	for {
		_ = c.SetDeadline(time.Now().Add(streamTimeout))
		message, err := readMessage(c)
		if err == nil {
			message, err = p.answer("tcp", message)
		}
		if err != nil || writeMessage(c, message) != nil {
			return
		}
	}
}

// readMessage reads a message that follows its length (RFC 1035, 4.2.2).
func readMessage(r io.Reader) ([]byte, error) {
	var length [2]byte
	if _, err := io.ReadFull(r, length[:]); err != nil {
		return nil, err
	}
	message := make([]byte, binary.BigEndian.Uint16(length[:]))
	_, err := io.ReadFull(r, message)
	return message, err
}

func writeMessage(w io.Writer, message []byte) error {
	_, err := w.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(message))), message...))
	return err
}
