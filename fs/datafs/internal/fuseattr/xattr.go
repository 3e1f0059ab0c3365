package fuseattr

import "github.com/hanwen/go-fuse/v2/fuse"

// ACLPrefix begins the names of the two extended attributes that hold access control lists.
const ACLPrefix = "system.posix_acl_"

// Fit copies v, or says how much room it needs.
func Fit(dst, v []byte) (uint32, fuse.Status) {
	if len(dst) < len(v) {
		return uint32(len(v)), fuse.ERANGE
	}
	return uint32(copy(dst, v)), fuse.OK
}

// FitNames is Fit for the answer of listxattr(2).
func FitNames(dst []byte, names []string) (uint32, fuse.Status) {
	var list []byte
	for _, n := range names {
		list = append(append(list, n...), 0)
	}
	return Fit(dst, list)
}
