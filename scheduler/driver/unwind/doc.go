// Package unwind turns the registers and memory of a process into stack frames with names.
//
// Native code is unwound with the call frame information in .eh_frame, and named from its symbol tables and DWARF. Go
// code (1.20 and later) is unwound and named with the runtime's own tables, which stripping leaves in place. Other code
// is followed by its frame pointers. Only programs for this machine's architecture, amd64 or arm64, are understood.
//
// All input is untrusted. Malformed tables end a stack early, but the libraries that read them can be made to use much
// memory or time. So the package must run in a process that has limits on both; see package inspect.
package unwind
