package dc

// A Gate returns an error of kind Unsupported while some node of the cluster runs a release that does not know a
// format. A replica stops when it meets a command that it does not know, and ignores a field that it does not know,
// so neither may be proposed before the gate is open. The nil Gate is open.
type Gate func() error

// Check returns nil if the format may be used.
func (g Gate) Check() error {
	if g == nil {
		return nil
	}
	return g()
}
