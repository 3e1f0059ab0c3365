package magic

import "testing"

func FuzzOnlyTheFirstBytesCount(f *testing.F) {
	for head, want := range map[string]Format{
		"": None, "BZh9 is text": None, "\x1f\x8b\x08": Gzip, "\x28\xb5\x2f\xfd": Zstd, "\x50\x2a\x4d\x18": Zstd,
		"BZh91AY&SY": Bzip2, "\xfd7zXZ\x00": XZ, "PK\x03\x04": Zip,
	} {
		if got := Of([]byte(head)); got != want {
			f.Errorf("%q: got %d, want %d", head, got, want)
		}
		f.Add([]byte(head + " and more"))
	}
	f.Fuzz(func(t *testing.T, file []byte) {
		if got, want := Of(file[:min(len(file), Bytes)]), Of(file); got != want {
			t.Errorf("%q: got %d from the first bytes, and %d from all", file, got, want)
		}
	})
}
