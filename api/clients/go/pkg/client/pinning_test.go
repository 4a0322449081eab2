package client

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"math/big"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// issue makes a certificate for name, or a CA if issuer is nil.
func issue(t *testing.T, name string, issuer *tls.Certificate) *tls.Certificate {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(t, "a key", err)
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour), BasicConstraintsValid: true}
	template.Subject.CommonName = name
	if issuer == nil {
		template.IsCA = true
		issuer = &tls.Certificate{Leaf: template, PrivateKey: key}
	} else {
		template.DNSNames = []string{name}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, issuer.Leaf, key.Public(), issuer.PrivateKey)
	must(t, "a certificate", err)
	leaf, err := x509.ParseCertificate(der)
	must(t, "parsing it", err)
	return &tls.Certificate{Certificate: append([][]byte{der}, issuer.Certificate...), PrivateKey: key, Leaf: leaf}
}

func TestAPinnedClientAsksOnlyNodesOfItsCluster(t *testing.T) {
	ca := issue(t, "ca", nil)
	forged := issue(t, apiName, issue(t, "ca", nil))
	forged.Certificate[1] = ca.Leaf.Raw
	for name, certificate := range map[string]*tls.Certificate{
		"node": issue(t, apiName, ca), "app": issue(t, "localhost", ca), "forged": forged, "plain": nil,
	} {
		var asked atomic.Bool
		server := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { asked.Store(true) }))
		if certificate == nil {
			server.Start()
		} else {
			server.TLS = &tls.Config{Certificates: []tls.Certificate{*certificate}}
			server.StartTLS()
		}
		c, err := NewPinnedClient(strings.Replace(server.URL, "https:", "http:", 1), fingerprintOf(ca.Leaf))
		must(t, "a client", err)
		c.SetRetryFor(0)
		err = c.Do(context.Background(), "GET", "/cluster", nil, nil, nil)
		server.Close()
		if asked.Load() != (name == "node") || (err == nil) != (name == "node") {
			t.Errorf("%s: asked %v, error %v", name, asked.Load(), err)
		}
	}
}

func TestAPinnedClientFollowsARotationAndThenRefusesTheEarlierCA(t *testing.T) {
	earlier, next := issue(t, "ca", nil), issue(t, "ca", nil)
	cross, err := x509.CreateCertificate(rand.Reader, next.Leaf, earlier.Leaf, next.Leaf.PublicKey, earlier.PrivateKey)
	must(t, "a cross certificate", err)
	rotated := issue(t, apiName, next)
	rotated.Certificate = [][]byte{rotated.Leaf.Raw, cross, earlier.Leaf.Raw, next.Leaf.Raw}
	unvouched := issue(t, apiName, next)
	unvouched.Certificate = [][]byte{unvouched.Leaf.Raw, earlier.Leaf.Raw, next.Leaf.Raw}
	c, err := NewPinnedClient("https://127.0.0.1:1", fingerprintOf(earlier.Leaf))
	must(t, "a client", err)
	verify := c.http.Transport.(*http.Transport).TLSClientConfig.VerifyConnection
	for i, step := range []struct {
		certificate *tls.Certificate
		accepted    bool
	}{{unvouched, false}, {issue(t, apiName, earlier), true}, {rotated, true}, {issue(t, apiName, earlier), false}, {rotated, true}} {
		var chain []*x509.Certificate
		for _, der := range step.certificate.Certificate {
			parsed, err := x509.ParseCertificate(der)
			must(t, "parsing the chain", err)
			chain = append(chain, parsed)
		}
		if err := verify(tls.ConnectionState{PeerCertificates: chain}); (err == nil) != step.accepted {
			t.Errorf("step %d: accepted should be %v, got the error %v", i, step.accepted, err)
		}
	}
}
