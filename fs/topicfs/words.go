package topicfs

import (
	"strconv"
	"strings"
	"time"

	"missingos/fs/synth"
	"missingos/srv/dc"
)

const (
	none      = "-"
	unlimited = "unlimited"
)

func parseNumber(word string) (uint32, error) {
	n, err := strconv.ParseUint(word, 10, 31)
	if err != nil {
		return 0, invalid("%q is not a number", word)
	}
	return uint32(n), nil
}

// parseDuration reads one that has an end.
func parseDuration(word string) (time.Duration, error) {
	d, err := synth.Duration(word, dc.MaxTopicRetention)
	if err != nil || d == 0 {
		return 0, invalid("%q is not a duration; say 30s, 5m or 7d", word)
	}
	return d, nil
}

// parseBytes reads 4096, 64K, 500M, 10G, 2T or unlimited, which is 0.
func parseBytes(word string) (uint64, error) {
	if word == unlimited {
		return 0, nil
	}
	digits, shift := word, 0
	if i := strings.IndexAny(word, "KMGT"); i > 0 && i == len(word)-1 {
		digits, shift = word[:i], map[byte]int{'K': 10, 'M': 20, 'G': 30, 'T': 40}[word[i]]
	}
	n, err := strconv.ParseUint(digits, 10, 64)
	if err != nil || n == 0 || n > (1<<60)>>shift {
		return 0, invalid("%q is not a size; say 500M, 10G or unlimited", word)
	}
	return n << shift, nil
}
