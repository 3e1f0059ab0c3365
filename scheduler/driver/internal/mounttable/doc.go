// Package mounttable lists the mounts that this process sees, for the driver and the shim. It changes none.
package mounttable
