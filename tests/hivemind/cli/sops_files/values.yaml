#ENC[AES256_GCM,data:C0jKDw==,iv:ziXoXur7JaJHtIeIeAlNXyI/NZlah+XsUdT5Fj5x4gg=,tag:6HD52THLhrD7blyLxeLN7Q==,type:comment]
a:
    #ENC[AES256_GCM,data:d/Pj,iv:L4t/Snfx8iTMGR6hS5h8kgaQRezcLpDBFZYLuvb9zrU=,tag:P4sGLN0/t9vAM8BWpJ1dCQ==,type:comment]
    b: ENC[AES256_GCM,data:OA==,iv:1dRHexo8KvXGkoHe//nCS1IP6y98eALJJAauk2wrpvM=,tag:arAd2/NRdqYUuRZ46fUZfg==,type:int]
    l:
        - ENC[AES256_GCM,data:KsjKhmBU,iv:I34SKPdg2UFKEhSigZ4qITY1GF6tWbnKnzkSnaFxNJ0=,tag:LU2y4Jv1I9C1MAtGf6UH5w==,type:comment]
        - ENC[AES256_GCM,data:YJu2H9Jc,iv:Nt5fcyGbELQcxg1dSALTtT/dX/u/zyQ+jNc6btbqb58=,tag:yzj9TTXDpsxM6R1aq+4Miw==,type:comment]
        - ENC[AES256_GCM,data:6Q==,iv:HUwGVTb3Fr+na5Wn+pBVB53TboAsuadNLaapr5+E0Ek=,tag:a5H4JYBlQSvMxrmKl52wLg==,type:str]
        - ENC[AES256_GCM,data:Gsj3,iv:dZZoGErUcBcuHtnBQgKUwfcvE6nS0R8zrFdzEGtrM6Q=,tag:GOkKUATHanP/u3Zk7c7YMg==,type:float]
        - ENC[AES256_GCM,data:2c7Msw==,iv:oghJCspBnUC2E+Vj9qW92BOg7inz/hH4dzdKHz5Ctf8=,tag:mTY8ebzl+Y5kzYFp6jrl7w==,type:bool]
    "n": null
    d: ENC[AES256_GCM,data:HeXy6rcK9WWBjzmXEnlwp/EBBrY=,iv:DUMN6vcaTlXbPrI0no1seG3rLzjNpBuNmCws/qDBrqQ=,tag:3bE+8WBKjeiqeJX8jxroFw==,type:time]
    e: ""
sops:
    age:
        - enc: |
            -----BEGIN AGE ENCRYPTED FILE-----
            YWdlLWVuY3J5cHRpb24ub3JnL3YxCi0+IFgyNTUxOSBYdE50UyswV25ZVlpDRGhC
            bHRXOXVTQUpETUFCTktnay9FMzVua3dpQ1QwCmhFdXo4RlduR0FpK1dPMnpYZWVN
            dnkrTE5nazJWcXN6enhNbUdqRDhLWWMKLS0tIHl6Ym5JeEdWN1AxMm14c041dXMy
            TTFBbXRoazVhdnlVVnRLbEhXaDBnVUkKiq9sojUUCMnPHVy82yvF5EEogO08THdE
            L71BYDlauqe/HqJAuZS/6srScYs31MmnKYBHmWKIC1KGhqc4VwgLwQ==
            -----END AGE ENCRYPTED FILE-----
          recipient: age14k3j3s4hp673e4aa5wmy7ww6r8vrw4ah9n8mexva2unwzk53leqq47qppy
    lastmodified: "2026-12-28T18:15:03Z"
    mac: ENC[AES256_GCM,data:s+whVVxZ0u/hq1L+5fvwgQ9mMxZvtQPYWSf1ghw4cgm9Pw+ztr7Cq1MHIR6CTw49wV29L1P65gz6Bt2RrJlE2Mv4DlMQfPaU96+5oaG5B3zOfx7XiWCxyHYIs/McUQnqKFNs6Ro1e95vxax3c3V0Yl1Knv32HI7/xj4c9jP9PY4=,iv:7x2qLUkNSYHl9qMV8+Ymt+Bbrw4ubVG3TzWVInltd9Y=,tag:+xgYRDlm3PzdMBYWuYktTQ==,type:str]
    unencrypted_suffix: _unencrypted
    version: 3.13.1
