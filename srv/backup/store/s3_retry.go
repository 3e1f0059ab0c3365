package store

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"time"

	"github.com/minio/minio-go/v7"

	"missingos/srv/dc/retry"
)

// The client itself repeats a request for only about 5 s. After that it is repeated for as long as a lease lasts.
const (
	outageTimeout = leaseValidity
	firstPause    = time.Second
	lastPause     = 8 * time.Second
)

// An outage is an error that may pass by itself, such as that of a server that restarts or throttles.
type outage struct{ error }

func (o outage) Unwrap() error { return o.error }

// IsOutage tells whether a store has failed, or its lock has been lost, for a reason that may pass by itself.
func IsOutage(err error) bool {
	_, ok := errors.AsType[outage](err)
	return ok
}

// mayPass judges an error of the client.
func mayPass(err error) bool {
	if answer, ok := errors.AsType[minio.ErrorResponse](err); ok {
		switch answer.StatusCode {
		case http.StatusRequestTimeout, http.StatusTooManyRequests, http.StatusInternalServerError,
			http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout:
			return true
		}
		return answer.Code == "RequestTimeout" || answer.Code == "SlowDown"
	}
	_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
	name, unresolved := errors.AsType[*net.DNSError](err)
	return !untrusted && !errors.Is(err, http.ErrSchemeMismatch) && !(unresolved && name.IsNotFound)
}

// persist repeats attempt while it fails with an outage.
func (b *bucket) persist(ctx context.Context, attempt func() error) error {
	backoff := retry.Backoff{First: firstPause, Max: lastPause, Jitter: retry.Below}
	for since := time.Now(); ; {
		err := attempt()
		if b.followRegion(err) {
			err = attempt()
		}
		if !IsOutage(err) || time.Since(since) >= b.outageTimeout {
			return err
		}
		if !backoff.Wait(ctx) {
			return context.Cause(ctx)
		}
	}
}
