package alerting

import (
	"encoding/base64"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"time"
)

const (
	// maxRetryAfter is the longest wait that a receiver can ask for.
	maxRetryAfter = time.Hour
	// maxReasonRunes is how much of a receiver's answer is shown.
	maxReasonRunes = 200
)

// A statusError is an answer with an HTTP status other than 2xx.
type statusError struct {
	status     int
	reason     string // the body, without any word of the URL
	retryAfter time.Duration
}

func (e statusError) Error() string {
	text := fmt.Sprintf("it answers %d %s", e.status, http.StatusText(e.status))
	if e.reason != "" {
		text += fmt.Sprintf(": %.*s", maxReasonRunes, e.reason)
	}
	return text
}

var urlWord = regexp.MustCompile(`[\pL\pN]+`)

// reasonIn makes one line of the body of an answer. Servers repeat the address, which is a secret, so its words are
// left out.
func reasonIn(body []byte, address *url.URL) string {
	query, _ := url.QueryUnescape(address.RawQuery)
	password, _ := address.User.Password()
	basic := base64.StdEncoding.EncodeToString([]byte(address.User.Username() + ":" + password))
	forms := fmt.Sprintln(address, url.QueryEscape(address.String()), address.Path, query, password, basic)
	secret := urlWord.FindAllString(forms, -1)
	return oneLine(urlWord.ReplaceAllStringFunc(string([]rune(string(body))), func(word string) string {
		if slices.Contains(secret, word) {
			return "*"
		}
		return word
	}))
}
