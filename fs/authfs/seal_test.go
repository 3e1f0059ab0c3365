package authfs

import "testing"

func FuzzParseSeal(f *testing.F) {
	f.Add([]byte("seal YQ==\n"))
	f.Add([]byte("unseal ?"))
	f.Fuzz(func(t *testing.T, request []byte) {
		if value, _, err := parseSeal(request); err == nil && len(value) == 0 {
			t.Fatalf("%q gave no value", request)
		}
	})
}
