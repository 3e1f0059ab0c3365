// Package storetest provides an S3 server for tests.
package storetest

import (
	"net/http/httptest"
	"os"
	"testing"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"
)

// S3 starts a server on loopback that has the empty bucket "backups" in memory, and returns the environment variables
// that lead to it.
func S3(t testing.TB) map[string]string {
	t.Helper()
	return Serve(t, s3mem.New())
}

// Serve is like [S3] with a given back end.
func Serve(t testing.TB, backend gofakes3.Backend) map[string]string {
	t.Helper()
	if err := backend.CreateBucket("backups"); err != nil {
		t.Fatal(err)
	}
	server := httptest.NewServer(gofakes3.New(backend).Server())
	t.Cleanup(server.Close)
	return map[string]string{
		"AWS_ENDPOINT_URL": server.URL, "AWS_ENDPOINT_URL_S3": server.URL,
		"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test",
		"AWS_CONFIG_FILE": os.DevNull, "AWS_SHARED_CREDENTIALS_FILE": os.DevNull,
	}
}
