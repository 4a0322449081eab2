size: 32
exports: {sizes: {large: 1024}}
