package retry

import (
	"strconv"
	"time"
)

// After returns the delay that the value of an HTTP Retry-After header asks for, as seconds or as a date (RFC 9110,
// section 10.2.3). It is zero if the value is empty, invalid or in the past.
func After(value string) time.Duration {
	if seconds, err := strconv.ParseUint(value, 10, 32); err == nil {
		return time.Duration(seconds) * time.Second
	}
	if at, err := time.Parse(time.RFC1123, value); err == nil {
		return max(time.Until(at), 0)
	}
	return 0
}
