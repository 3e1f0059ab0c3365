package jobspec

import "strings"

// SplitImage splits PATH:TAG or PATH@DIGEST where PATH exists. A name that exists as a whole has no reference.
func SplitImage(name string, exists func(string) bool) (file, reference string) {
	const maxTries = 8
	if !strings.ContainsAny(name, ":@") || exists(name) {
		return name, ""
	}
	for i, tries := 0, 0; i < len(name)-1 && tries < maxTries; i++ {
		if name[i] != ':' && name[i] != '@' {
			continue
		}
		if tries++; exists(name[:i]) {
			return name[:i], name[i+1:]
		}
	}
	return name, ""
}
