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

// Age is [Duration] without unlimited.
func Age(word string, max time.Duration) (time.Duration, error) {
	d, err := Duration(word, max)
	if err != nil || d == 0 {
		return 0, dc.Errorf(dc.Invalid, "", "", "%q is not a duration of up to %s, such as 7d, 12h or 90s",
			word, DurationText(max))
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

// DurationText writes a positive duration as [Duration] reads it, in the largest unit that divides it.
func DurationText(d time.Duration) string {
	for i, unit := range []time.Duration{24 * time.Hour, time.Hour, time.Minute, time.Second} {
		if d%unit == 0 {
			return strconv.FormatInt(int64(d/unit), 10) + "dhms"[i:i+1]
		}
	}
	return d.String()
}

// SizeText writes a size as [Size] reads it.
func SizeText(bytes int64) string {
	if bytes == 0 {
		return "unlimited"
	}
	unit := ""
	for _, larger := range []string{"K", "M", "G", "T"} {
		if bytes%1024 != 0 {
			break
		}
		bytes, unit = bytes/1024, larger
	}
	return strconv.FormatInt(bytes, 10) + unit
}
