package client

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/base32"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"regexp"
	"strings"
)

// apiName is only in the certificates of the nodes' APIs. The cluster's CA also signs the domains of apps, which
// tenants choose, so a certificate of that CA alone does not prove a node.
const apiName = "api._hivemind"

var fingerprintForm = regexp.MustCompile(`^[a-z2-7]{52}$`)

// NewPinnedClient is like NewClient, but uses TLS with all servers, also those with http://, and accepts only the nodes
// of the cluster whose CA has this fingerprint, under any name. "hivemind admin ca --fingerprint" on a node prints it.
func NewPinnedClient(servers, fingerprint string) (*Client, error) {
	if !fingerprintForm.MatchString(fingerprint) {
		return nil, fmt.Errorf("expected a fingerprint of 52 characters of a-z and 2-7, got %q", fingerprint)
	}
	c, err := NewClient(servers)
	if err != nil {
		return nil, err
	}
	for i, server := range c.servers {
		parsed, err := url.Parse(server)
		if err != nil {
			return nil, err
		}
		if parsed.Scheme == "http" && parsed.Port() == "" {
			parsed.Host = net.JoinHostPort(parsed.Hostname(), "80")
		}
		parsed.Scheme = "https"
		c.servers[i] = parsed.String()
	}
	c.http.Transport.(*http.Transport).TLSClientConfig = &tls.Config{
		ServerName: apiName,
		// VerifyConnection replaces the check against the system's authorities.
		InsecureSkipVerify: true,
		VerifyConnection:   func(state tls.ConnectionState) error { return verifyNode(state.PeerCertificates, fingerprint) },
	}
	return c, nil
}

// verifyNode checks that the chain has the pinned CA, and begins with a certificate of that CA for a node's API.
func verifyNode(chain []*x509.Certificate, fingerprint string) error {
	for _, ca := range chain {
		if fingerprintOf(ca) == fingerprint {
			roots := x509.NewCertPool()
			roots.AddCert(ca)
			_, err := chain[0].Verify(x509.VerifyOptions{Roots: roots, DNSName: apiName})
			return err
		}
	}
	return fmt.Errorf("the server has no certificate of the pinned CA %s", fingerprint)
}

func fingerprintOf(certificate *x509.Certificate) string {
	digest := sha256.Sum256(certificate.Raw)
	return strings.ToLower(base32.StdEncoding.WithPadding(base32.NoPadding).EncodeToString(digest[:]))
}
