package synth

import (
	"strconv"
	"strings"
	"time"

	"missingos/srv/dc"
)

// Duration reads a word of a control file: 7d, 12h, 90m, 1h30m, or unlimited, which is 0. It is a millisecond at least and max at most.
func Duration(word string, max time.Duration) (time.Duration, error) {
	if word == "unlimited" {
		return 0, nil
	}
	d, err := time.ParseDuration(word)
	if days, ok := strings.CutSuffix(word, "d"); ok {
		const day = 24 * time.Hour
		var n uint64
		n, err = strconv.ParseUint(strings.TrimPrefix(days, "+"), 10, 32)
		d = time.Duration(min(n, uint64(max/day)+1)) * day
	}
	if err != nil || d < time.Millisecond || d > max {
		return 0, dc.Errorf(dc.Invalid, "", "",
			"%q is not a duration of up to %d days, such as 7d, 12h, 90s or unlimited", word, int64(max.Hours()/24))
	}
	return d, nil
}

// Size reads 4096, 64K, 500M, 10G, 2T or unlimited, which is 0.
func Size(word string) (uint64, error) {
	if word == "unlimited" {
		return 0, nil
	}
	digits, shift := word, 0
	if i := strings.IndexAny(word, "KMGT"); i > 0 && i == len(word)-1 {
		digits, shift = word[:i], map[byte]int{'K': 10, 'M': 20, 'G': 30, 'T': 40}[word[i]]
	}
	n, err := strconv.ParseUint(digits, 10, 64)
	if err != nil || n == 0 || n > (1<<60)>>shift {
		return 0, dc.Errorf(dc.Invalid, "", "", "%q is not a size such as 500M, 10G or unlimited", word)
	}
	return n << shift, nil
}
