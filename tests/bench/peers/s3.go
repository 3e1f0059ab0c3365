package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7/pkg/signer"
	"golang.org/x/sync/errgroup"

	"missingos/srv/s3state"
)

const (
	smallObjectBytes = 4 << 10
	largeObjectBytes = 128 << 20
)

// A bucket is reached with signed requests and nothing more, since the client shares the processors with the servers.
type bucket struct {
	client *http.Client
	url    string
	key    s3state.Key
}

func (b bucket) do(ctx context.Context, method, key string, content []byte) error {
	req, err := http.NewRequestWithContext(ctx, method, b.url+"/bench"+key, bytes.NewReader(content))
	if err != nil {
		return err
	}
	req.Header.Set("X-Amz-Content-Sha256", "UNSIGNED-PAYLOAD")
	resp, err := b.client.Do(signer.SignV4(*req, b.key.ID, b.key.Secret, "", "us-east-1"))
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s %s: %s", method, req.URL, resp.Status)
	}
	return discard(resp.Body, resp.ContentLength)
}

func discard(r io.Reader, size int64) error {
	buf := make([]byte, min(max(size, 1), 1<<20))
	_, err := io.CopyBuffer(struct{ io.Writer }{io.Discard}, struct{ io.Reader }{r}, buf)
	return err
}

// objects: large objects over TLS beside the mount, and small ones beside SeaweedFS, which is reached without TLS.
func objects(ctx context.Context, b *bench) error {
	if os.Geteuid() != 0 {
		fmt.Println("s3: left out, for want of root")
		return nil
	}
	cluster := b.stores[0].(*missing).cluster
	defer exec.Command("dcctl", "--mount", cluster.Mount(1), "s3", "stop").Run()
	ours, err := b.startS3(ctx, cluster.Mount(1))
	if err == nil && b.selected("large") {
		err = b.largeObjects(ctx, ours["n1"], ours["n2"], cluster.Mount(1), cluster.Mount(2))
	}
	if err != nil || !b.selected("small") {
		return err
	}
	if _, err := exec.LookPath("weed"); err != nil {
		fmt.Println("small objects: left out, as weed is not in PATH")
		return nil
	}
	dir := filepath.Join(b.tmp, "seaweed_s3")
	_, stop, err := servePeer(ctx, dir, "seaweed_s3")
	defer stop()
	if err != nil {
		return err
	}
	dial := func(context.Context, string, string) (net.Conn, error) { return net.Dial("unix", dir+"/s3") }
	client := &http.Client{Transport: &http.Transport{DialContext: dial, MaxIdleConnsPerHost: 256}}
	peer := bucket{client, "http://127.0.0.1", s3state.Key{ID: "bench", Secret: "bench-secret"}}
	// Its first object makes the volumes.
	err = errors.Join(peer.do(ctx, "PUT", "", nil), peer.do(ctx, "PUT", "/first", make([]byte, smallObjectBytes)))
	if err != nil {
		return err
	}
	return b.smallObjects(ctx, [2]bucket{ours["n1"], peer})
}

// startS3 gives a new bucket as each node serves it.
func (b *bench) startS3(ctx context.Context, mount string) (map[string]bucket, error) {
	dcctl := func(args ...string) ([]byte, error) {
		args = append([]string{"--mount", mount, "s3"}, args...)
		return exec.CommandContext(ctx, b.bin+"/dcctl", args...).Output()
	}
	err := errors.Join(os.MkdirAll(mount+"/auth/users/bench", 0o755), os.RemoveAll(mount+"/data/s3/bench"))
	urls, err1 := dcctl("start", "--port", "0")
	authority, err2 := dcctl("ca")
	text, err3 := dcctl("key", "--json", "bench")
	var key s3state.Key
	if err := errors.Join(err, err1, err2, err3, json.Unmarshal(text, &key)); err != nil {
		return nil, err
	}
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(authority)
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: config, MaxIdleConnsPerHost: 256}}
	buckets := map[string]bucket{}
	for line := range strings.Lines(string(urls)) {
		words := strings.Fields(line)
		buckets[words[0]] = bucket{client, words[1], key}
	}
	return buckets, buckets["n1"].do(ctx, "PUT", "", nil)
}

// printPair gives the medians and their ratio, and then the lowest and highest round of each.
func printPair(what string, figures [2][]float64) {
	ours, other := middle(figures[0], 0.5), middle(figures[1], 0.5)
	fmt.Printf("%-34s %14.0f %14.0f %7.2fx  %.0f to %.0f; %.0f to %.0f\n", what, ours, other, ours/other,
		slices.Min(figures[0]), slices.Max(figures[0]), slices.Min(figures[1]), slices.Max(figures[1]))
}

// largeObjects writes on one node, and reads cold on another. A server that only sends from memory shows what the
// client and TLS allow on these processors.
func (b *bench) largeObjects(ctx context.Context, here, there bucket, mountHere, mountThere string) error {
	content := make([]byte, largeObjectBytes)
	rand.Read(content)
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", strconv.Itoa(len(content)))
		_, _ = w.Write(content) // the client sees a failure
	}))
	defer server.Close()
	memory := bucket{server.Client(), server.URL, here.key}
	var rates [3][2][]float64
	for round := range b.rounds {
		name := fmt.Sprint("/large", round)
		for i, step := range []func() error{
			func() error { return here.do(ctx, "PUT", name, content) },
			func() error {
				f, err := os.Create(mountHere + "/data" + name)
				if err != nil {
					return err
				}
				_, err = f.Write(content)
				return errors.Join(err, f.Sync(), f.Close())
			},
			func() error { return there.do(ctx, "GET", name, nil) },
			func() error {
				f, err := os.Open(mountThere + "/data" + name)
				if err != nil {
					return err
				}
				return errors.Join(discard(f, largeObjectBytes), f.Close())
			},
			func() error { return memory.do(ctx, "GET", name, nil) },
		} {
			began := time.Now()
			if err := step(); err != nil {
				return err
			}
			rates[i/2][i%2] = append(rates[i/2][i%2], largeObjectBytes/(1<<20)/time.Since(began).Seconds())
		}
	}
	fmt.Printf(format, "", "S3", "mount", "ratio", "")
	printPair("write 128 MiB, MiB/s", rates[0])
	printPair("read it on another node, MiB/s", rates[1])
	printPair("HTTPS from memory instead of S3", [2][]float64{rates[2][0], rates[1][1]})
	return nil
}

func (b *bench) smallObjects(ctx context.Context, buckets [2]bucket) error {
	content := make([]byte, smallObjectBytes)
	rand.Read(content)
	fmt.Printf(format, "", "dc-s3", "SeaweedFS", "ratio", "")
	for _, callers := range b.counts {
		var puts, gets [2][]float64
		for round := range b.rounds {
			key := func(n int64) string { return fmt.Sprintf("/%d-%d/%d", callers, round, n) }
			for i, to := range buckets {
				count, put, err := b.repeat(callers, func(n int64) error { return to.do(ctx, "PUT", key(n), content) })
				if err != nil {
					return err
				}
				_, get, err := b.repeat(callers, func(n int64) error { return to.do(ctx, "GET", key(n%count), nil) })
				if err != nil {
					return err
				}
				puts[i], gets[i] = append(puts[i], put), append(gets[i], get)
			}
		}
		printPair(fmt.Sprintf("PUT 4 KiB, %d callers, per second", callers), puts)
		printPair(fmt.Sprintf("GET 4 KiB, %d callers, per second", callers), gets)
	}
	return nil
}

// repeat calls op with 0, 1, 2 and so on for the time of a round.
func (b *bench) repeat(callers int, op func(n int64) error) (count int64, perSecond float64, _ error) {
	var next atomic.Int64
	var g errgroup.Group
	began := time.Now()
	for range callers {
		g.Go(func() error {
			for {
				if err := op(next.Add(1) - 1); err != nil || time.Since(began) > b.time {
					return err
				}
			}
		})
	}
	err := g.Wait()
	return next.Load(), float64(next.Load()) / time.Since(began).Seconds(), err
}
