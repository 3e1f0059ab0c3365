package store

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// A provider answers in place of the network.
type provider http.HandlerFunc

func (p provider) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	p(w, r)
	return w.Result(), nil
}

func (p provider) open(t *testing.T) *bucket {
	b := open(t, "s3://backups/nightly", map[string]string{
		"AWS_ENDPOINT_URL": "http://s3.invalid", "AWS_REGION": "us-west-2", "AWS_CONFIG_FILE": os.DevNull,
		"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test", "AWS_SHARED_CREDENTIALS_FILE": os.DevNull,
	}).(*bucket)
	b.replies.next = p
	return b
}

func TestABucketIsFoundInItsOwnRegion(t *testing.T) {
	for _, c := range []struct {
		status       int
		header, body string
	}{
		{301, "eu-west-1", "<Code>PermanentRedirect</Code>"},
		{400, "", "<Code>AuthorizationHeaderMalformed</Code><Region>eu-west-1</Region>"},
		{400, "eu-west-1", "<Code>IllegalLocationConstraintException</Code>"},
	} {
		refused, accepted := 0, "/eu-west-1/s3/"
		b := provider(func(w http.ResponseWriter, r *http.Request) {
			if !strings.Contains(r.Header.Get("Authorization"), accepted) {
				refused++
				w.Header().Set("X-Amz-Bucket-Region", c.header)
				w.WriteHeader(c.status)
				fmt.Fprintf(w, "<Error>%s</Error>", c.body)
			} else if r.Method == http.MethodGet {
				fmt.Fprint(w, "<ListBucketResult/>")
			}
		}).open(t)
		list(t, b)
		must(t, b.Put(t.Context(), "a", []byte("x")))
		accepted = "at another endpoint"
		if err := b.Put(t.Context(), "a", nil); refused != 3 || !strings.Contains(fmt.Sprint(err), "region eu-west-1") {
			t.Errorf("%s: %d refusals, and %v", c.body, refused, err)
		}
	}
}

func TestRetryAfterIsObeyed(t *testing.T) {
	for seconds, want := range map[int]string{20: "<nil>", 300: "the reason"} {
		synctest.Test(t, func(t *testing.T) {
			refused, until := 0, time.Now().Add(time.Duration(seconds)*time.Second)
			err := provider(func(w http.ResponseWriter, _ *http.Request) {
				if time.Now().Before(until) {
					refused++
					w.Header().Set("Retry-After", fmt.Sprint(seconds))
					w.WriteHeader(http.StatusServiceUnavailable)
					fmt.Fprint(w, "<Error><Code>SlowDown</Code><Message>the reason</Message></Error>")
				}
			}).open(t).Put(t.Context(), "a", []byte("x"))
			if refused != 1 || !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("%d requests within %d s, and %v", refused, seconds, err)
			}
		})
	}
}

func TestVersionsThatNeverExpireAreNoticed(t *testing.T) {
	for _, c := range []struct {
		marker, expiring string
		want             bool
	}{{"", "logs/", false}, {"true", "logs/", true}, {"true", "", false}, {"true", "nightly/", false}} {
		b := provider(func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodDelete {
				w.Header().Set("X-Amz-Delete-Marker", c.marker)
				w.WriteHeader(http.StatusNoContent)
				return
			}
			fmt.Fprintf(w, `<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter><Prefix>%s</Prefix></Filter>
				<NoncurrentVersionExpiration><NoncurrentDays>7</NoncurrentDays></NoncurrentVersionExpiration>
				</Rule></LifecycleConfiguration>`, c.expiring)
		}).open(t)
		must(t, b.Remove(t.Context(), "a"))
		if got := KeepsRemoved(t.Context(), b); got != c.want {
			t.Errorf("%+v: got %t", c, got)
		}
	}
}
