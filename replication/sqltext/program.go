package sqltext

// MayRunProgram reports whether a statement or the body of a routine may have COPY run a program. It errs towards true.
func MayRunProgram(text []byte) bool { return copyWithProgram.Match(text) }
