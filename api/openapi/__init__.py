"""Generates the OpenAPI 3.1 document from the route table and its types.

document.py   builds the document
examples.py   generates example values for the types
html_page.py  renders the document as an HTML page
schemas.py    generates the JSON schemas of the types, under stable names
"""
