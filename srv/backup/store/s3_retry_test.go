package store

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/minio/minio-go/v7"

	"missingos/srv/backup/store/storetest"
	"missingos/srv/dc"
)

// failing opens a bucket whose server answers the next requests, as many as left says, with an error.
func failing(t *testing.T, status int, code string) (_ *bucket, left *atomic.Int32) {
	env, left := storetest.S3(t), new(atomic.Int32)
	behind, err := url.Parse(env["AWS_ENDPOINT_URL"])
	must(t, err)
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if left.Add(-1) < 0 {
			httputil.NewSingleHostReverseProxy(behind).ServeHTTP(w, r)
			return
		}
		w.WriteHeader(status)
		fmt.Fprintf(w, "<Error><Code>%s</Code></Error>", code)
	}))
	t.Cleanup(front.Close)
	env["AWS_ENDPOINT_URL"], env["AWS_ENDPOINT_URL_S3"], env["AWS_REGION"] = front.URL, front.URL, "us-east-1"
	tries := minio.MaxRetry
	minio.MaxRetry = 1
	t.Cleanup(func() { minio.MaxRetry = tries })
	return open(t, "s3://backups", env).(*bucket), left
}

func TestRequestsOutlastTheRetriesOfTheClient(t *testing.T) {
	ctx := t.Context()
	b, left := failing(t, http.StatusServiceUnavailable, "SlowDown")
	left.Store(1)
	must(t, b.Put(ctx, "a", []byte("x")))
	left.Store(1)
	_, err := b.ReadAt(ctx, "a", make([]byte, 1), 0)
	must(t, err)
	if left.Store(1); len(list(t, b)) != 1 {
		t.Error("the object is not listed")
	}
	left.Store(1)
	must(t, b.Remove(ctx, "a"))
	left.Store(1)
	b.outageTimeout = 0
	if err := b.Put(ctx, "a", nil); !IsOutage(err) || !errors.Is(err, dc.Unavailable) {
		t.Errorf("a longer outage gives %v", err)
	}
}

func TestALockThatCouldNotBeRemovedIsTakenAgainAtOnce(t *testing.T) {
	b, left := failing(t, http.StatusServiceUnavailable, "SlowDown")
	b.outageTimeout = 0
	for range 2 {
		lock, err := b.Lock(t.Context())
		must(t, err)
		left.Store(1)
		lock.Unlock()
	}
}

func TestAFullBucketIsNotBlamedOnTheKey(t *testing.T) {
	b, left := failing(t, http.StatusForbidden, "QuotaExceeded")
	left.Store(1)
	if err := b.Put(t.Context(), "a", nil); !errors.Is(err, dc.NoSpace) {
		t.Errorf("got %v", err)
	}
}

func TestWorkThatHangsIsAbandoned(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		hang := make(chan error)
		defer close(hang)
		if AbandonIfStuck(ctx, func() error { cancel(); return <-hang }) == nil {
			t.Error("it counts as done")
		}
	})
}
