package dc

import "time"

const (
	// MaxNodeDevices is how many names of devices a node offers, and how many GPUs of one task are shown.
	MaxNodeDevices = 256
	// MaxDeviceNameBytes is the length of a name such as vendor.com/class=name.
	MaxDeviceNameBytes = 200
	// DeviceHookTimeout ends a hook of a CDI spec that names no timeout.
	DeviceHookTimeout = time.Minute
)
