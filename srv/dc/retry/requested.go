package retry

import (
	"errors"
	"strconv"
	"time"
)

// Requested returns the pause that a header Retry-After asks for, in seconds or as a date (RFC 9110, 10.2.3). It is 0
// for a value that is empty, malformed or past. The caller must bound it.
func Requested(retryAfter string) time.Duration {
	if seconds, err := strconv.ParseUint(retryAfter, 10, 32); err == nil || errors.Is(err, strconv.ErrRange) {
		return time.Duration(seconds) * time.Second
	}
	date, _ := time.Parse(time.RFC1123, retryAfter)
	return max(time.Until(date), 0)
}
