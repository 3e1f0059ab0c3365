package local

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// TokenFile is the file with the token of all nodes' web listeners. Only its owner can read it.
func (c *Cluster) TokenFile() string { return filepath.Join(c.cfg.Dir, "web-token") }

// WebURL is the address of node n's web page, or empty if the node was started without one of this package's choosing.
func (c *Cluster) WebURL(n int) string {
	address := c.webAddress(n)
	if address == "" {
		return ""
	}
	if _, err := os.Stat(c.webTLSFile(n)); err == nil {
		return "https://" + address
	}
	return "http://" + address
}

// webTLSFile exists if node n was last started with a certificate for its listener.
func (c *Cluster) webTLSFile(n int) string { return c.webFile(n) + "-tls" }

func (c *Cluster) noteWebTLS(n int) error {
	if os.Getenv("DCD_WEB_CERT") != "" || c.hasFlag("--web-cert") {
		return os.WriteFile(c.webTLSFile(n), nil, 0o644)
	}
	return os.RemoveAll(c.webTLSFile(n))
}

func (c *Cluster) hasFlag(name string) bool {
	return slices.ContainsFunc(c.cfg.Args, func(arg string) bool { return strings.HasPrefix(arg+"=", name+"=") })
}

func (c *Cluster) webFile(n int) string { return filepath.Join(c.NodeDir(n), "dcd.web") }

func (c *Cluster) webAddress(n int) string {
	b, _ := os.ReadFile(c.webFile(n)) // without the file there is no address
	return strings.TrimSpace(string(b))
}

// webEnvironment returns the variables that give node n a web listener. They are not flags, so that a daemon of an
// older release still starts. A caller who sets DCD_WEB, even to nothing, has decided otherwise.
func (c *Cluster) webEnvironment(n int, ports *reservations) ([]string, error) {
	if _, set := os.LookupEnv("DCD_WEB"); set || c.hasFlag("--web") {
		return nil, os.RemoveAll(c.webFile(n))
	}
	if err := c.noteWebTLS(n); err != nil {
		return nil, err
	}
	address, err := c.chooseWebAddress(n, ports)
	if err != nil || callerHasToken() {
		return []string{"DCD_WEB=" + address}, err
	}
	return []string{"DCD_WEB=" + address, "DCD_WEB_TOKEN_FILE=" + c.TokenFile()}, c.ensureToken()
}

// callerHasToken reports whether the daemons inherit a token, which TokenFile would override.
func callerHasToken() bool {
	return os.Getenv("DCD_WEB_TOKEN") != "" || os.Getenv("DCD_WEB_TOKEN_FILE") != ""
}

// chooseWebAddress keeps node n's port, so that an open page survives a restart, unless something else has taken it.
func (c *Cluster) chooseWebAddress(n int, ports *reservations) (string, error) {
	if address := c.webAddress(n); address != "" && !slices.Contains(c.state.Nodes, nodeState{Address: address}) {
		if ports.reserve(address) == nil {
			return address, nil
		}
	}
	taken := slices.Clone(c.state.Nodes)
	for other := 1; other <= c.Nodes(); other++ {
		taken = append(taken, nodeState{Address: c.webAddress(other)})
	}
	address, err := ports.freeAddress(firstWebPort, firstPort, taken)
	if err != nil {
		return "", err
	}
	return address, os.WriteFile(c.webFile(n), []byte(address+"\n"), 0o644)
}

// ensureToken makes the token unless there is one. The file appears whole, also if two commands run at once.
func (c *Cluster) ensureToken() error {
	if info, err := os.Stat(c.TokenFile()); err == nil && info.Size() > 0 {
		return nil
	} else if err == nil {
		_ = os.Remove(c.TokenFile()) // emptied by a power failure
	}
	f, err := os.CreateTemp(c.cfg.Dir, "web-token.*") // with mode 0600
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	_, err = fmt.Fprintln(f, rand.Text())
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	if err := os.Link(f.Name(), c.TokenFile()); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}
