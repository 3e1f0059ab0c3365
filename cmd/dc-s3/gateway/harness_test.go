package gateway

import (
	"context"
	"crypto/md5"
	"crypto/tls"
	"crypto/x509"
	"encoding/xml"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/minio/minio-go/v7/pkg/signer"

	"missingos/srv/s3state"
)

// A rig is a server on a local directory, with a user and the bucket "bucket". tests/script uses a real cluster.
type rig struct {
	*testing.T
	state   s3state.State
	key     s3state.Key
	address string
	tls     *tls.Config
	client  *http.Client
}

func newRig(t *testing.T) *rig {
	syscall.Umask(Umask)
	r := &rig{T: t, state: s3state.State{Mount: t.TempDir()}}
	user := s3state.User{Name: "ada", UID: os.Geteuid()}
	if user.UID == 0 {
		user.UID = 70001
	}
	r.write("../../../auth/users/ada/status.json", fmt.Sprintf(`{"uid":%d,"gid":%[1]d,"state":"enabled"}`, user.UID))
	r.write("../../../"+s3state.AuditFile, "")
	r.must(os.Mkdir(r.state.Mount+"/data", 0o755))
	r.must(r.state.Create())
	r.must(r.state.CreateAuthority())
	var err error
	r.key, err = r.state.NewKey(user)
	r.must(err)
	r.tls = &tls.Config{RootCAs: x509.NewCertPool()}
	r.tls.RootCAs.AppendCertsFromPEM([]byte(r.read("../.ca.pem")))
	r.client = &http.Client{Transport: &http.Transport{TLSClientConfig: r.tls}}
	r = r.anotherServer()
	r.want("200", "PUT", "", "")
	return r
}

func (r rig) anotherServer(adjust ...func(*store)) *rig {
	s := newStore(r.state, slog.Default())
	for _, change := range adjust {
		change(s)
	}
	server, err := newServer(Config{
		Mount: r.state.Mount, Log: slog.Default(),
		Hosts: []string{"127.0.0.1", "s3.example", "west.s3.example"}, OtherNames: []string{"localhost"},
	}, s)
	r.must(err)
	ctx, stop := context.WithCancel(context.Background())
	l, err := Listen(ctx, "127.0.0.1:0")
	r.must(err)
	ended := make(chan error)
	go func() { ended <- server.Serve(ctx, l) }()
	r.Cleanup(func() {
		r.client.CloseIdleConnections()
		stop()
		r.must(<-ended)
	})
	r.address = l.Addr().String()
	return &r
}

func (r *rig) must(err error) {
	if r.Helper(); err != nil {
		r.Fatal(err)
	}
}

func (r *rig) equal(got, want string) {
	if r.Helper(); got != want {
		r.Fatalf("got %.300q, want %.300q", got, want)
	}
}

func (r *rig) path(key string) string {
	return filepath.Join(r.state.Mount, s3state.Buckets, "bucket", key)
}

func (r *rig) write(key, content string) {
	r.must(os.MkdirAll(filepath.Dir(r.path(key)), 0o755))
	r.must(os.WriteFile(r.path(key), []byte(content), 0o644))
}

func (r *rig) read(key string) string {
	r.Helper()
	content, err := os.ReadFile(r.path(key))
	r.must(err)
	return string(content)
}

func (r *rig) ls() string {
	entries, err := os.ReadDir(r.path(""))
	r.must(err)
	return fmt.Sprint(entries)
}

func (r *rig) request(method, target, content string, headers ...string) *http.Request {
	req, err := http.NewRequest(method, "https://"+r.address+"/bucket"+target, strings.NewReader(content))
	r.must(err)
	req.Header.Set("X-Amz-Content-Sha256", "UNSIGNED-PAYLOAD")
	for _, header := range headers {
		name, value, _ := strings.Cut(header, ": ")
		req.Header.Set(name, value)
	}
	return signer.SignV4(*req, r.key.ID, r.key.Secret, "", region)
}

// A reply has the fields of all answers that the tests read. Code is the status unless there is an error.
type reply struct {
	header                                http.Header
	body                                  string
	Code, UploadId, NextContinuationToken string
	Keys                                  []string `xml:"Contents>Key"`
	Prefixes                              []string `xml:"CommonPrefixes>Prefix"`
	Uploads                               []string `xml:"Upload>UploadId"`
}

func (r *rig) send(req *http.Request) reply {
	resp, err := r.client.Do(req)
	if err != nil {
		return reply{Code: err.Error()}
	}
	defer resp.Body.Close()
	text, _ := io.ReadAll(resp.Body)
	got := reply{header: resp.Header, body: string(text), Code: resp.Status[:3]}
	_ = xml.Unmarshal(text, &got)
	return got
}

func (r *rig) want(code, method, target, content string, headers ...string) reply {
	r.Helper()
	got := r.send(r.request(method, target, content, headers...))
	if got.Code != code {
		r.Fatalf("%s %s: got %s, want %s\n%.400s", method, target, got.Code, code, got.body)
	}
	return got
}

func etagOf(content string) string { return fmt.Sprintf(`"%x"`, md5.Sum([]byte(content))) }
