package main

import (
	"context"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"
)

const (
	// askEvery is how often renewal information is fetched, unless the server names a time within the two bounds.
	askEvery, minAskPause, maxAskPause = 6 * time.Hour, time.Minute, 24 * time.Hour

	askTimeout   = 30 * time.Second
	maxInfoBytes = 64 << 10
)

// A renewalInfo says when a server wants a certificate to be replaced (RFC 9773). The window of a revoked one is past.
type renewalInfo struct {
	SuggestedWindow struct{ Start, End time.Time } // empty if the server offers none
	ExplanationURL  string

	askAfter time.Duration // set also after an error
}

func (is *issuer) renewalInfo(ctx context.Context, leaf *x509.Certificate) (renewalInfo, error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	var info renewalInfo
	directory, header, err := getJSON[struct{ RenewalInfo string }](ctx, is.client, is.acme)
	if err == nil && directory.RenewalInfo != "" && leaf != nil {
		url := strings.TrimSuffix(directory.RenewalInfo, "/") + "/" + certificateID(leaf)
		info, header, err = getJSON[renewalInfo](ctx, is.client, url)
	}
	info.askAfter = askEvery
	if wanted := retryAfter(header); wanted > 0 {
		info.askAfter = min(max(wanted, minAskPause), maxAskPause)
	}
	return info, err
}

// certificateID has the serial number as DER has it, with room for a sign bit.
func certificateID(leaf *x509.Certificate) string {
	serial := leaf.SerialNumber.FillBytes(make([]byte, leaf.SerialNumber.BitLen()/8+1))
	encode := base64.RawURLEncoding.EncodeToString
	return encode(leaf.AuthorityKeyId) + "." + encode(serial)
}

func getJSON[T any](ctx context.Context, client *http.Client, url string) (value T, _ http.Header, _ error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return value, nil, err
	}
	request.Header.Set("User-Agent", "dc-ingress/"+version)
	response, err := client.Do(request)
	if err != nil {
		return value, nil, err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(io.LimitReader(response.Body, maxInfoBytes))
	if response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s answers %d: %.256q", url, response.StatusCode, text)
	} else if err == nil {
		err = json.Unmarshal(text, &value)
	}
	return value, response.Header, err
}
