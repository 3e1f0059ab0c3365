package floating

import (
	"errors"
	"strings"
	"testing"

	"missingos/srv/dc"
)

var refusals = map[string]string{
	"192.0.2.10/24": "", "192.0.2.10/32": "", "192.0.2.0/31": "", "192.0.2.255/23": "", "10.0.0.0/7": "subnet itself",
	"2001:DB8::10/64": "", "fd00::/127": "", "fd00::ffff/112": "", "fd00::/64": "subnet itself",
	"192.0.2.10": "length of its subnet", "192.0.2.10/33": "length", "fe80::1%eth0/64": "length", "": "length",
	"192.0.2.255/24": "broadcast", "127.0.0.2/8": "loopback", "169.254.1.1/16": "link-local", "fe80::1/64": "link-local",
	"224.0.0.1/24": "multicast", "0.0.0.0/8": "unspecified", "::ffff:192.0.2.10/120": "own form", "192.0.2.1/0": "every",
}

func TestAddressesThatNoMachineCanHaveAreRefused(t *testing.T) {
	for text, want := range refusals {
		_, err := Parse(text)
		refused := errors.Is(err, dc.Invalid) && strings.Contains(err.Error(), want)
		if want == "" && err != nil || want != "" && !refused {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}

func FuzzParse(f *testing.F) {
	for text := range refusals {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		address, err := Parse(text)
		if err != nil {
			return
		}
		again, err1 := Parse(address.String())
		ip, err2 := ParseIP(text)
		if again != address || ip != address.Addr() {
			t.Errorf("%q is %v, but then %v and %v: %v", text, address, again, ip, errors.Join(err1, err2))
		}
	})
}
