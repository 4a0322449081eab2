package types

// SetFiles makes DeployStack store the files that Compose was read from, as ReadComposeFile returns them. The request
// has them under the key of Source, which in responses describes a git repository.
func (s *Stack) SetFiles(files *ComposeFiles) error {
	rest, err := marshal(map[string]any{"source": files}, s.rest)
	if err == nil {
		s.Source, s.rest = nil, string(rest)
	}
	return err
}
